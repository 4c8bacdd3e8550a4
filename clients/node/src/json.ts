// Reads JSON without rounding.
//
// A node sends the ids of a wide sequence as strings, but it can send other fields, such as `increment`, as numbers
// above 2^53. `JSON.parse` alone would round those.

export type JsonObject = Readonly<Record<string, unknown>>;

const STRING_OR_NUMBER = /"(?:[^"\\]|\\.)*"|-?\d[\d.eE+-]*/g;

export function isObject(value: unknown): value is JsonObject {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Parses a JSON object, with unsafe integers as strings. Returns `undefined` for any other text. */
export function parseObject(text: string): JsonObject | undefined {
  const quote = (token: string) => (/^\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${token}"` : token);
  try {
    // The first pass validates the text, because the pattern takes linear time only on valid JSON.
    if (!isObject(JSON.parse(text))) return undefined;
    return JSON.parse(text.replace(STRING_OR_NUMBER, quote)) as JsonObject;
  } catch {
    return undefined;
  }
}

/** Returns an unsigned integer field in either JSON form. Throws if it is missing or malformed. */
export function integerField(body: JsonObject, name: string): bigint {
  const value = body[name];
  if ((typeof value === "string" || Number.isSafeInteger(value)) && /^\d{1,20}$/.test(String(value))) {
    return BigInt(String(value));
  }
  throw new TypeError(`${name} is not an unsigned integer`);
}

export function stringField(body: JsonObject, name: string): string {
  const value = body[name];
  if (typeof value === "string") return value;
  throw new TypeError(`${name} is not a string`);
}
