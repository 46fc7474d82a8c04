// Indents a value that is JSON. It only moves white space: parsing and printing would round large numbers, and drop
// repeated names.

const JSON_TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/gs;
/** Without a limit, deep nesting would take quadratic space. */
const INDENT_MAX = 16;

/**
 * Returns the text if it is a whole JSON object or array.
 * @param {Excerpt | null} value
 */
function jsonText(value) {
  if (typeof value !== 'string' || !/^\s*[{[]/.test(value)) return null;
  try {
    JSON.parse(value);
    return value;
  } catch {
    return null;
  }
}

/**
 * @param {string} json
 * @param {number} length Of the first portion.
 */
function indentedView(json, length) {
  let depth = 0;
  const newLine = () => `\n${'  '.repeat(Math.min(depth, INDENT_MAX))}`;
  let spelling = '';
  for (const [token] of json.matchAll(JSON_TOKEN)) {
    if (token === '{' || token === '[') {
      depth += 1;
      spelling += token + newLine();
    } else if (token === '}' || token === ']') {
      depth -= 1;
      spelling += newLine() + token;
    } else if (token === ',') spelling += token + newLine();
    else if (token === ':') spelling += ': ';
    // JSON has escaped its backslashes already.
    else if (token.startsWith('"')) spelling += spell(token).replaceAll('\\\\', '\\');
    else spelling += token.replace(/\s/g, '');
  }
  const view = spellingView(spelling, length);
  view.classList.add('json');
  return view;
}
