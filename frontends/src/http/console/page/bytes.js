// Conversions between bytes and text. Keys and values are arbitrary bytes.

const encoder = new TextEncoder();
const strictDecoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const lenientDecoder = new TextDecoder("utf-8", { ignoreBOM: true });
/** Characters that are invisible, reorder text, or would be changed by a text area. */
const UNPRINTABLE = /(?![\n\t\u200d])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/u;
/** @type {Record<string, string>} */
const ESCAPED = { n: "\n", r: "\r", t: "\t", b: "\b", a: "\x07" };
/** @type {Record<string, string>} */
const ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t", "\\": "\\\\" };

/**
 * @param {string} text
 * @returns {Uint8Array}
 */
export function encode(text) {
  return encoder.encode(text);
}

/**
 * @param {Uint8Array} bytes
 * @returns {string | null} null unless the bytes are UTF-8
 */
function decode(bytes) {
  try {
    return strictDecoder.decode(bytes);
  } catch {
    return null;
  }
}

/**
 * @param {Uint8Array} bytes
 * @returns {string | null} null unless a text area shows and returns the bytes unchanged
 */
export function plainText(bytes) {
  const text = decode(bytes);
  return text === null || UNPRINTABLE.test(text) ? null : text;
}

/**
 * Returns one line of text from which `unescape` restores the bytes.
 * @param {Uint8Array} bytes
 * @returns {string}
 */
export function escape(bytes) {
  let text = "";
  for (let at = 0; at < bytes.length;) {
    const byte = bytes[at];
    const length = byte < 0xc2 || byte > 0xf4 ? 1 : byte < 0xe0 ? 2 : byte < 0xf0 ? 3 : 4;
    let character = byte < 0x80 ? String.fromCharCode(byte) : null;
    // The lenient decoder is much faster for binary data, where the strict one mostly throws.
    if (length > 1) {
      const decoded = lenientDecoder.decode(bytes.subarray(at, at + length));
      if (!decoded.includes("\ufffd")) character = decoded;
    }
    if (character !== null && (character in ESCAPES || !UNPRINTABLE.test(character))) {
      text += ESCAPES[character] ?? character;
      at += length;
    } else {
      text += `\\x${byte.toString(16).padStart(2, "0")}`;
      at += 1;
    }
  }
  return text;
}

/**
 * @param {Uint8Array} bytes
 * @returns {string} every byte as \xHH
 */
export function escapeAll(bytes) {
  return Array.from(bytes, (byte) => `\\x${byte.toString(16).padStart(2, "0")}`).join("");
}

/**
 * Resolves \xHH, \n, \r, \t and \\. Any other backslash stays, as in `App\Models`.
 * @param {string} text
 * @param {RegExp} [others] further characters that a backslash escapes, as in redis-cli
 * @returns {Uint8Array}
 */
export function unescape(text, others) {
  // The split leaves the escapes at the odd positions.
  const parts = text.split(/\\(x[0-9a-fA-F]{2}|.)/su).map((part, position) => {
    if (position % 2 === 0) return encode(part);
    if (part.length === 3) return Uint8Array.of(parseInt(part.slice(1), 16));
    const isEscape = "nrt\\".includes(part) || others?.test(part);
    return encode(isEscape ? (ESCAPED[part] ?? part) : `\\${part}`);
  });
  return concat(parts);
}

/**
 * Rewrites the result of `escape` so that \xHH is its only escape, and `C:\new` appears as it is.
 * @param {string} escaped
 * @returns {string} a text from which `unescapeName` restores the bytes
 */
export function withHexEscapes(escaped) {
  return escaped.replace(/\\([\\nrt])(?=(x[0-9a-fA-F]{2})?)/g, (_, letter, hex) =>
    letter === "\\" && !hex ? letter : escapeAll(encode(ESCAPED[letter] ?? letter)),
  );
}

/**
 * Resolves only \xHH.
 * @param {string} text
 * @returns {Uint8Array}
 */
export function unescapeName(text) {
  const parts = text.split(/\\x([0-9a-fA-F]{2})/);
  return concat(parts.map((it, at) => (at % 2 ? Uint8Array.of(parseInt(it, 16)) : encode(it))));
}

/**
 * @param {Uint8Array[]} parts
 * @returns {Uint8Array<ArrayBuffer>}
 */
export function concat(parts) {
  const whole = new Uint8Array(parts.reduce((sum, part) => sum + part.length, 0));
  let at = 0;
  for (const part of parts) {
    whole.set(part, at);
    at += part.length;
  }
  return whole;
}

/**
 * @param {Uint8Array} one
 * @param {Uint8Array} other
 * @returns {number} negative, zero or positive, by byte order
 */
export function compare(one, other) {
  const at = one.findIndex((byte, position) => byte !== other[position]);
  return at < 0 || at === other.length ? one.length - other.length : one[at] - other[at];
}

/**
 * @param {Uint8Array} bytes
 * @returns {string}
 */
export function toBase64(bytes) {
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
}

/**
 * Returns the escaped start of the bytes, and their size if more follow.
 * @param {Uint8Array} bytes
 * @param {number} limit
 * @returns {string}
 */
export function preview(bytes, limit) {
  if (bytes.length <= limit) return escape(bytes);
  return `${escape(bytes.subarray(0, limit))}… (${formatSize(bytes.length)})`;
}

/**
 * As `preview`, but with only \xHH as an escape. An empty name and any kind of space at either end
 * are visible.
 * @param {Uint8Array} name
 * @param {number} limit
 * @returns {string}
 */
export function previewName(name, limit) {
  // Only the empty name appears as two quotes.
  const hidden = /^\p{Zs}|\p{Zs}$|^"(?="$)/gu;
  const shown = withHexEscapes(preview(name, limit));
  return shown.replace(hidden, (text) => escapeAll(encode(text))) || '""';
}

/**
 * @param {number} bytes
 * @returns {string}
 */
export function formatSize(bytes) {
  const unit = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  const amount = Number((bytes / 1024 ** unit).toFixed(1));
  return `${amount} ${["B", "KiB", "MiB", "GiB", "TiB"][unit]}`;
}
