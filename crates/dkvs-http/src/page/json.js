// Lays out a value that is JSON. The text is not parsed and printed, because that would round large numbers and drop
// repeated names. Only white space changes. In strings, `\n` becomes a line break, and escaped letters become letters.

/** The last string lacks its closing quote if the server has cut the value. */
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*(?:"|\\?$)|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/gs;
/** Without a limit, deep nesting would take quadratic space. */
const INDENT_MAX = 16;
/** In a table, an object or array stays on one line if it has at most this many characters. */
const INLINE_JSON_MAX = 76;

/**
 * Returns the text if it is a JSON object or array, or if it was cut and is JSON as far as it goes.
 * @param {Excerpt | null} value
 */
function jsonText(value) {
  const text = isCut(value) ? value.start : value;
  if (typeof text !== 'string' || !/^\s*[{[]/.test(text)) return null;
  return (isCut(value) ? completions(text) : [text]).some(isJson) ? text : null;
}

/** @param {string} text */
function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/**
 * Ends a cut text in each way that JSON may need: after a value, before one, after a name, and before one.
 * @param {string} start
 */
function completions(start) {
  const tokens = start.match(JSON_TOKEN) ?? [];
  const closers = [];
  for (const token of tokens) {
    if (token === '{' || token === '[') closers.push(token === '{' ? '}' : ']');
    if (token === '}' || token === ']') closers.pop();
  }
  // The cut may have split the last string or number, so a whole one takes its place.
  const last = tokens.at(-1) ?? '';
  const head = start.slice(0, start.lastIndexOf(last)) + last.replace(/^".*/s, '""').replace(/^[\w.+-]+$/, '0');
  return ['', '0', ':0', '"":0'].map(end => `${head} ${end}${closers.toReversed().join('')}`);
}

/**
 * Maps the place of each opening bracket to the length of its object or array, if that were on one line.
 * @param {string[]} tokens
 */
function inlineLengths(tokens) {
  const lengths = new Map();
  const open = [];
  let length = 0;
  for (const [place, token] of tokens.entries()) {
    if (token === '{' || token === '[') open.push({ place, start: length });
    length += token.includes('\\n') ? INLINE_JSON_MAX : token.length + Number(token === ',' || token === ':');
    const closed = token === '}' || token === ']' ? open.pop() : null;
    if (closed) lengths.set(closed.place, length - closed.start);
  }
  return lengths;
}

/**
 * Returns a spelling with real line breaks.
 * @param {string} json
 * @param {number} inlineMax An object or array of up to this length stays on one line.
 */
function layOutJson(json, inlineMax) {
  const tokens = json.match(JSON_TOKEN) ?? [];
  const lengths = inlineLengths(tokens);
  const isInline = []; // It has an entry for each open bracket.
  const newLine = () => `\n${'  '.repeat(Math.min(isInline.length, INDENT_MAX))}`;
  return tokens.map((token, place) => {
    if (token === '{' || token === '[') {
      isInline.push(lengths.get(place) <= inlineMax);
      return isInline.at(-1) ? token : token + newLine();
    }
    if (token === '}' || token === ']') return isInline.pop() ? token : newLine() + token;
    if (token === ',') return isInline.at(-1) ? ', ' : token + newLine();
    if (token === ':') return ': ';
    if (!token.startsWith('"')) return token.replace(/\s/g, '');
    // JSON has escaped its backslashes already.
    return spell(withLetters(token)).replaceAll('\\\\', '\\').replace(/\\./g, escape => escape === '\\n' ? newLine() : escape);
  }).join('');
}

/**
 * Python writes each letter beyond ASCII as an escape. Other escapes stay, because they may stand for something unseen.
 * @param {string} token
 */
function withLetters(token) {
  return token.replace(/\\u[0-9a-f]{4}|\\./gi, escape => {
    const character = escape.length === 6 ? String.fromCharCode(parseInt(escape.slice(2), 16)) : '';
    return /^\p{L}$/u.test(character) ? character : escape;
  });
}

/**
 * @param {string} laidOut
 * @param {Excerpt | null} value The value that was laid out.
 * @param {number} length The number of characters that are shown at first.
 */
function jsonView(laidOut, value, length) {
  const view = spellingView(laidOut, length);
  view.classList.add('json');
  if (isCut(value)) view.append(cutRemark(value));
  return view;
}
