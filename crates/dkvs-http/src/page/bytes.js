// Converts between bytes and their spelling: text in which all that cannot be seen, or is no UTF-8, is an escape.
// Different bytes have different spellings. So the page holds each key as its spelling, which a user can also type.
//
// Inside these conversions, bytes are a binary string, with one character for each byte, as `atob` returns.

const SHORT_ESCAPES = new Map([['\\', '\\\\'], ['\n', '\\n'], ['\r', '\\r'], ['\t', '\\t']]);
const ESCAPE = /(\\[\\nrt]|\\x[\da-fA-F]{2}|\\u\{[\da-fA-F]{1,6}\})/;
/** The joiners and selectors inside an emoji can be seen, because they change its picture. The lookahead saves time. */
const EMOJI_OR_INVISIBLE = /(?=\p{Emoji}\P{ASCII})(\p{RGI_Emoji})|(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}]/gv;
/** Matches what has the shape of a UTF-8 sequence, or else one byte that needs an escape. */
const SEQUENCE = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^ -~]|\\/g;

/** @param {string} byte */
const hex = byte => byte.charCodeAt(0).toString(16).padStart(2, '0');

/** @param {string} digits */
const byteOfHex = digits => String.fromCharCode(parseInt(digits, 16));

/** @param {string} text */
const utf8 = text => Array.from(new TextEncoder().encode(text), byte => String.fromCharCode(byte)).join('');

/** @param {string} binary */
const percentEncoded = binary => binary.replace(/[^\w.:-]/g, byte => `%${hex(byte)}`);

/** @param {string} binary */
const hexEscapes = binary => binary.replace(/./gs, byte => `\\x${hex(byte)}`);

/** Bytes are spelled from a table, because one page of a collection may have millions of bytes. */
const BYTE_SPELLINGS = Array.from({ length: 256 }, (_, code) => String.fromCharCode(code))
  .map(byte => SHORT_ESCAPES.get(byte) ?? (/[ -~]/.test(byte) ? byte : hexEscapes(byte)));

/** @param {string} sequence A match of SEQUENCE. */
function decodeSequence(sequence) {
  if (sequence.length === 1) return BYTE_SPELLINGS[sequence.charCodeAt(0)];
  try {
    return decodeURIComponent(percentEncoded(sequence));
  } catch {
    return hexEscapes(sequence); // The sequence is overlong, a surrogate, or beyond Unicode.
  }
}

/** @param {string} binary */
const spellBinary = binary => escapeInvisible(binary.replace(SEQUENCE, decodeSequence));

/** @param {string} text */
function escapeInvisible(text) {
  return text.replace(EMOJI_OR_INVISIBLE, (character, emoji) => emoji ?? `\\u{${character.codePointAt(0)?.toString(16)}}`)
    .replace(/^ | $/g, hexEscapes);
}

/** @param {Bytes} json */
function spell(json) {
  if (typeof json !== 'string') return spellBinary(atob(json.base64));
  return escapeInvisible(json.replace(/[^ -~\x80-\uffff]|\\/g, decodeSequence));
}

/** @param {string} escape A match of ESCAPE. */
function parseEscape(escape) {
  for (const [character, spelling] of SHORT_ESCAPES) {
    if (escape === spelling) return character;
  }
  if (escape[1] === 'x') return byteOfHex(escape.slice(2));
  const code = parseInt(escape.slice(3), 16);
  if (code > 0x10ffff || (code >= 0xd800 && code <= 0xdfff)) throw new Error(`${escape} is no character`);
  return utf8(String.fromCodePoint(code));
}

/**
 * Returns a binary string, or throws if an escape is malformed.
 * @param {string} spelling
 */
function parseSpelling(spelling) {
  return spelling.split(ESCAPE).map((part, place) => {
    if (place % 2) return parseEscape(part);
    if (part.includes('\\')) throw new Error('write a backslash as \\\\, and other bytes as \\xff, \\n or \\u{202e}');
    return utf8(part);
  }).join('');
}

/**
 * Returns a glob pattern as a binary string. An escape stands for its bytes, and never for a wildcard.
 * @param {string} typed
 */
function parsePattern(typed) {
  const parts = typed.split(ESCAPE);
  return parts.map((part, place) => place % 2 ? parseEscape(part).replace(/[\\*?[\]^-]/g, '\\$&') : utf8(part)).join('');
}

/** @param {string} spelling */
const toUrl = spelling => percentEncoded(parseSpelling(spelling));

/** @param {string} encoded */
const fromUrl = encoded => spellBinary(utf8(encoded).replace(/%([\da-f]{2})/gi, (_, digits) => byteOfHex(digits)));
