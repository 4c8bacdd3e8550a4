// The node URLs: those that the user configured, those that were discovered, and the order in which to try them.

import { inspect } from "node:util";

import { redact } from "./credentials.js";

const NODES_MAX = 64;

/** Normalizes a node URL. `host:port` means HTTP, and the URL of a reverse proxy may have a path prefix. */
function parseNodeUrl(text: string): string | undefined {
  const hasScheme = text.includes("://");
  if (/[\s?#@\\,]/.test(text) || (hasScheme && !/^https?:\/\/[^/]/i.test(text))) return undefined;
  let url: URL;
  try {
    url = new URL(hasScheme ? text : `http://${text}`);
  } catch {
    return undefined;
  }
  const prefix = url.pathname.replace(/\/+$/, "");
  // Any other path is a mistake: a file name, a mistyped scheme, two URLs or an API path.
  const isValidPath = prefix === "" || (hasScheme && /^(?!\/v1(\/|$))(\/[^/]+)+$/.test(prefix));
  // The URL parser would read a bare port number as an IPv4 address.
  return isValidPath && url.port !== "0" && !/^\d+$/.test(text) ? url.origin + prefix : undefined;
}

export function isLoopback(node: string): boolean {
  return /^(localhost|127\.\d+\.\d+\.\d+|\[::1\])$/.test(new URL(node).hostname);
}

/** Normalizes a node URL. With `defaultsToTls`, an address without a scheme means HTTPS, except on loopback. */
function completeNodeUrl(text: string, defaultsToTls: boolean): string | undefined {
  const url = parseNodeUrl(text);
  if (url === undefined || text.includes("://")) return url;
  return defaultsToTls && !isLoopback(url) ? parseNodeUrl(`https://${text}`) : url;
}

function checkNodeUrl(text: unknown, defaultsToTls: boolean): string {
  const url = typeof text === "string" ? completeNodeUrl(text.trim(), defaultsToTls) : undefined;
  if (url !== undefined) return url;
  const shown = typeof text === "string" ? inspect(redact(text)) : `a value of type ${typeof text}`;
  throw new TypeError(`${shown} is not a valid node URL: use http://host:port or https://host:port`);
}

export class Nodes {
  readonly configured: readonly string[];
  /** A client with a token or a CA uses plain HTTP only on loopback, or if the user has written `http://`. */
  readonly #defaultsToTls: boolean;
  #known: string[];
  #excluded: readonly string[] = [];

  constructor(urls: unknown, hasCredentials: boolean) {
    const list: unknown = typeof urls === "string" ? urls.split(",").filter((url) => url.trim() !== "") : urls;
    if (!Array.isArray(list)) {
      throw new TypeError("the node URLs must be a string or an array: pass options as the second argument");
    }
    if (list.length < 1 || list.length > NODES_MAX) {
      throw new RangeError(`got ${list.length} node URLs: pass 1 to ${NODES_MAX}, such as http://127.0.0.1:7101`);
    }
    // The error shows no URL, because a comma in a password spreads it over several.
    if (list.some((url) => typeof url === "string" && url.includes("@"))) {
      throw new TypeError("a URL with a user name or password is not a valid node URL: use a token instead");
    }
    this.#defaultsToTls = hasCredentials && !list.every((url) => typeof url === "string" && /^\s*http:\/\//i.test(url));
    this.configured = [...new Set(Array.from(list, (url) => checkNodeUrl(url, this.#defaultsToTls)))];
    this.#known = [...this.configured];
  }

  /** Returns the URL of a member's advertised address, if that is valid. */
  urlOf(address: string): string | undefined {
    if (address.includes("://")) return undefined;
    if (this.configured[0]?.startsWith("https:")) return parseNodeUrl(`https://${address}`);
    return completeNodeUrl(address, this.#defaultsToTls);
  }

  /** All nodes, the preferred one first. */
  get known(): readonly string[] {
    return this.#known;
  }

  /** The nodes that a call may use, the preferred one first. */
  get usable(): readonly string[] {
    const usable = this.#known.filter((node) => !this.#excluded.includes(node));
    return usable.length > 0 ? usable : this.#known;
  }

  /** Moves a node that served a call to the front of the order. */
  prefer(node: string): void {
    if (this.#known.indexOf(node) > 0) this.#known = [node, ...this.#known.filter((other) => other !== node)];
  }

  /** Moves a node that failed or is silent to the end of the order. */
  demote(node: string): void {
    if (this.#known.includes(node)) this.#known = [...this.#known.filter((other) => other !== node), node];
  }

  /** Replaces the list of nodes that belong to another cluster or wait for a restore. */
  exclude(nodes: readonly string[]): void {
    this.#excluded = nodes;
  }

  /** Replaces the discovered nodes. Nodes that remain keep their order. */
  learn(members: readonly string[]): void {
    const current = [...new Set([...this.configured, ...members])].slice(0, NODES_MAX);
    this.#known = [...new Set([...this.#known.filter((node) => current.includes(node)), ...current])];
  }
}
