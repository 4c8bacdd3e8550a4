// The token and the CA certificates. Both files may be replaced while the client runs.

import { X509Certificate } from "node:crypto";
import { closeSync, fstatSync, openSync, readFileSync, type Stats, statSync } from "node:fs";

const FILE_BYTES_MAX = 1024 * 1024;

export class Token {
  readonly #file: string | undefined;
  #secret: string | undefined;

  constructor(secret: string | undefined, file: string | undefined) {
    if (secret !== undefined && file !== undefined) throw new TypeError("pass either token or tokenFile, not both");
    this.#file = file;
    if (file !== undefined) this.#secret = readSecret(file);
    if (secret !== undefined) this.#secret = checkSecret(secret, "the token option");
  }

  get secret(): string | undefined {
    return this.#secret;
  }

  /** Rereads the file. Returns whether the secret now differs from the one that a node rejected. */
  reload(rejected: string | undefined): boolean {
    try {
      if (this.#file !== undefined) this.#secret = readSecret(this.#file);
    } catch {
      // The file may be in the middle of a rotation. The next rejection reads it again.
    }
    return this.#secret !== rejected;
  }
}

export class CaFile {
  readonly #path: string;
  #version = "";
  #pem = "";

  constructor(path: string) {
    this.#path = path;
    this.#reload();
  }

  /** Returns the last valid contents of the file. */
  certificates(): string {
    try {
      this.#reload();
    } catch {
      // The file may be in the middle of a renewal. The next request reads it again.
    }
    return this.#pem;
  }

  #reload(): void {
    const status = statSync(this.#path, { throwIfNoEntry: false });
    const version = `${status?.ino} ${status?.mtimeMs} ${status?.size}`;
    if (version === this.#version) return;
    const { text } = readSmallFile(this.#path, "CA file");
    try {
      // Node's TLS options silently ignore text that is not a certificate.
      void new X509Certificate(text);
    } catch (cause) {
      throw new Error(`${this.#path} contains no PEM certificate: pass the cluster's ca.crt`, { cause });
    }
    this.#pem = text;
    this.#version = version;
  }
}

function readSmallFile(path: string, kind: string): { text: string; status: Stats } {
  let descriptor: number | undefined;
  try {
    descriptor = openSync(path, "r");
    const status = fstatSync(descriptor);
    if (status.size > FILE_BYTES_MAX) throw new Error("it exceeds 1 MiB");
    return { text: readFileSync(descriptor, "utf8"), status };
  } catch (cause) {
    throw new Error(`cannot read the ${kind} ${path}: ${(cause as Error).message}`, { cause });
  } finally {
    if (descriptor !== undefined) closeSync(descriptor);
  }
}

function readSecret(path: string): string {
  const { text, status } = readSmallFile(path, "token file");
  // A file that root owns may be readable by its group, which is how Kubernetes and systemd provide secrets.
  const forbidden = status.uid === 0 ? 0o037 : 0o077;
  if (process.platform !== "win32" && (status.mode & forbidden) !== 0) {
    const hint = "run chmod 600 on it, make this process's user its owner, and rotate the token";
    throw new Error(`${path} is accessible to other users: ${hint}`);
  }
  return checkSecret(text, path);
}

/** The error omits the value, which may be a secret. */
function checkSecret(value: unknown, source: string): string {
  if (typeof value === "string" && /^[!-~]+$/.test(value.trim())) return value.trim();
  throw new TypeError(`${source} does not contain a token: expected one line of visible ASCII characters`);
}
