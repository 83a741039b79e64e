// JSON that keeps its numbers: JSON.parse alone rounds integers above 2^53, such as 64-bit IDs.

/** An integer that a JavaScript number cannot hold. It prints and serialises as it was written. */
class LargeInteger {
  /** @param {string} source */
  constructor(source) {
    this.source = source;
  }

  valueOf() {
    return Number(this.source);
  }

  toString() {
    return this.source;
  }

  toJSON() {
    return JSON.rawJSON(this.source);
  }
}

/**
 * Parses JSON. Large integers stay exact in browsers that give a reviver the source text.
 * @param {string} text
 * @returns {any}
 * @throws {SyntaxError}
 */
export function parse(text) {
  if (!/\d{16}/.test(text)) return JSON.parse(text);
  return JSON.parse(text, (_key, value, { source = "" } = {}) =>
    (/^-?\d+$/.test(source) && !Number.isSafeInteger(value) ? new LargeInteger(source) : value));
}

/**
 * @param {unknown} value
 * @returns {value is Record<string, any>} whether the value is a JSON object
 */
export function isObject(value) {
  return value?.constructor !== LargeInteger && typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Deeper levels are not indented further, so that the result stays proportional to the input. */
const INDENT_MAX = 20;

/**
 * Indents a JSON object or array. Only whitespace changes: numbers, escapes, key order and
 * duplicate keys stay as they are.
 * @param {string} text
 * @returns {string | null} null if the text is anything else
 */
export function indent(text) {
  if (!/^\s*[[{]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`;
  return text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") {
      depth += 1;
      return token + newline();
    }
    if (token === "}" || token === "]") {
      depth -= 1;
      return newline() + token;
    }
    if (token === ",") return token + newline();
    if (token === ":") return ": ";
    return token.startsWith('"') ? token : token.replace(/\s/g, "");
  });
}
