// The token and the CA certificates. Both files may be replaced while the client runs.
//
// Only the constructors read synchronously. A later read may hang on a network volume, so it runs in the background,
// and each file has at most one in flight.

import { X509Certificate } from "node:crypto";
import { closeSync, existsSync, fstatSync, openSync, readFileSync, type Stats } from "node:fs";
import { open, stat } from "node:fs/promises";
import { parse, sep } from "node:path";

import { now } from "./clock.js";
import type { Signal } from "./options.js";
import { Task } from "./task.js";

const FILE_BYTES_MAX = 1024 * 1024;
/** A generated token, or enough of it to guess the rest. */
const TOKEN = /hwt_[0-9A-Za-z]{32,}/g;
/** The forms of a secret: a character that is rare in paths, one long word, or base64, which has capitals and no dot. */
const SECRET = /[^\w ./@~\u0080-\uffff-]|[^/.]{32}|^(?=.*[A-Z])[^.]{24,}$/;

type FileKind = "token file" | "CA file";

interface Content {
  readonly text: string;
  readonly status: Stats;
}

export class Token {
  readonly #file: string | undefined;
  #secret: string | undefined;
  #read: Task<void> | undefined;

  constructor(secret: string | undefined, file: string | undefined) {
    if (secret !== undefined && file !== undefined) throw new TypeError("pass either token or tokenFile, not both");
    this.#file = file;
    if (file !== undefined) this.#secret = toSecret(file, readFirst(file, "token file"));
    if (secret !== undefined) this.#secret = checkSecret(secret, "the token option");
  }

  get secret(): string | undefined {
    return this.#secret;
  }

  /** Rereads the file, for at most `timeoutMs`. Returns whether the secret now differs from the one that a node rejected. */
  async reload(rejected: string | undefined, timeoutMs: number, signal: Signal | undefined): Promise<boolean> {
    if (this.#file === undefined) return false;
    const until = now() + timeoutMs;
    // A read in flight may predate the rotation, so another one follows it.
    if (this.#secret === rejected) await this.#read?.wait(timeoutMs, signal);
    if (this.#secret !== rejected) return true;
    if (!this.#read || this.#read.isDone) this.#read = new Task(this.#reread(this.#file));
    await this.#read.wait(until - now(), signal);
    return this.#secret !== rejected;
  }

  async #reread(path: string): Promise<void> {
    try {
      this.#secret = toSecret(path, await readAgain(path));
    } catch {
      // The file may be in the middle of a rotation. The next rejection reads it again.
    }
  }
}

export class CaFile {
  readonly #path: string;
  #version = "";
  #pem = "";
  #check: Task<void> | undefined;

  constructor(path: string) {
    this.#path = path;
  }

  /** Reads the file synchronously, unless a read has succeeded. Throws if the file is unusable. */
  load(): void {
    if (this.#pem === "") this.#accept(readFirst(this.#path, "CA file"));
  }

  /** The last valid contents of the file. */
  get certificates(): string {
    return this.#pem;
  }

  /** Returns the check for a change that is in flight, and starts one if there is none. */
  check(): Task<void> {
    if (!this.#check || this.#check.isDone) this.#check = new Task(this.#rereadIfChanged());
    return this.#check;
  }

  async #rereadIfChanged(): Promise<void> {
    try {
      if (versionOf(await stat(this.#path)) !== this.#version) this.#accept(await readAgain(this.#path));
    } catch {
      // The file may be in the middle of a renewal. The next request reads it again.
    }
  }

  #accept({ text, status }: Content): void {
    try {
      // Node's TLS options silently ignore text that is not a certificate.
      void new X509Certificate(text);
    } catch (cause) {
      throw new Error(`${this.#path} contains no PEM certificate: pass the cluster's ca.crt`, { cause });
    }
    this.#pem = text;
    this.#version = versionOf(status);
  }
}

/** Returns the text without its tokens. */
export function redact(text: string): string {
  return text.replace(TOKEN, "hwt_***");
}

/** Returns whether an error may repeat a path. The value may be a secret instead. */
function isPrintable(path: string, kind: FileKind): boolean {
  if (existsSync(path)) return true;
  const { dir: parent, root } = parse(path);
  let directory = parent;
  while (directory.length > root.length && !existsSync(directory + sep)) directory = parse(directory).dir;
  // The root does not count, because base64 can start with a slash.
  const hasAncestor = parse(directory).base !== "";
  if (hasAncestor && directory === parent) return true;
  if (!hasAncestor && kind === "token file") return false;
  // A secret can contain slashes, so it may look like missing directories.
  return !SECRET.test(path.slice(directory.length).replaceAll(sep, "/"));
}

function versionOf({ ino, mtimeMs, size }: Stats): string {
  return `${ino} ${mtimeMs} ${size}`;
}

function checkSize(status: Stats): Stats {
  if (status.size > FILE_BYTES_MAX) throw new Error("it exceeds 1 MiB");
  return status;
}

function readFirst(path: string, kind: FileKind): Content {
  let descriptor: number | undefined;
  try {
    descriptor = openSync(path, "r");
    const status = checkSize(fstatSync(descriptor));
    return { text: readFileSync(descriptor, "utf8"), status };
  } catch (cause) {
    const shown = isPrintable(path, kind) ? redact(path) : "<not shown: may be a secret instead of a path>";
    // The system's error repeats the path.
    if (shown !== path) throw new Error(`cannot read the ${kind} ${shown}: ${(cause as NodeJS.ErrnoException).code}`);
    throw new Error(`cannot read the ${kind} ${path}: ${(cause as Error).message}`, { cause });
  } finally {
    if (descriptor !== undefined) closeSync(descriptor);
  }
}

async function readAgain(path: string): Promise<Content> {
  const file = await open(path, "r");
  try {
    const status = checkSize(await file.stat());
    return { text: await file.readFile("utf8"), status };
  } finally {
    await file.close();
  }
}

function toSecret(path: string, { text, status }: Content): string {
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
