// Shows users' bytes, with their escapes marked. Long ones come in chunks, because a browser takes seconds to lay
// out the escapes of a whole photo.

/** The first chunk is short in a name or a table, and long for a value that stands alone. */
const SHORT_CHUNK = 240;
const LONG_CHUNK = 4000;
/** A table may have thousands of short chunks, so one with more binary escapes than this is marked as a whole. */
const MARKED_ESCAPES_MAX = 6;
/** These are no sign of binary data. Text has them for its lines, indents, paths and terminal colors. */
const TEXT_ESCAPES = ['\\n', '\\r', '\\t', '\\\\', '\\x1b'];
/** A shortened name keeps this many characters of its end, where the names in a list often differ. */
const NAME_END = 10;
/** These blocks of Unicode have the scripts that are written from right to left. */
const RIGHT_TO_LEFT = /[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\u{10800}-\u{10fff}\u{1e800}-\u{1efff}]/u;
const GRAPHEMES = new Intl.Segmenter();

/** @param {string} escape */
const escapeView = escape => make('span', { class: escape === '\\n' ? 'escape line-end' : 'escape' }, escape);

/**
 * Appends about `length` characters without splitting an escape or a character, and returns the rest.
 * @param {Element} view
 * @param {string} spelling
 * @param {number} length
 */
function appendChunk(view, spelling, length) {
  const parts = []; // Text and escapes alternate.
  let taken = 0;
  for (const [place, part] of spelling.split(ESCAPE, 2 * length).entries()) {
    if (taken >= length) break;
    const isEscape = place % 2 === 1;
    const text = isEscape ? part : [...part.slice(0, 2 * length)].slice(0, length - taken).join('');
    parts.push(text);
    taken += text.length;
  }
  const binaryEscapes = parts.filter((part, place) => place % 2 === 1 && !TEXT_ESCAPES.includes(part));
  const isDense = length <= SHORT_CHUNK && binaryEscapes.length > MARKED_ESCAPES_MAX;
  if (isDense) view.append(make('span', { class: 'dense' }, parts.join('')));
  else for (const [place, part] of parts.entries()) view.append(place % 2 ? escapeView(part) : part);
  return spelling.slice(taken);
}

/**
 * Shows only the first chunk, for buttons and titles.
 * @param {string} spelling
 */
function nameView(spelling) {
  const view = make('span', { class: 'bytes' }, spelling ? '' : remark('empty'));
  if (appendChunk(view, spelling, SHORT_CHUNK)) view.append(remark('…'));
  return view;
}

/**
 * Shows a name on one line. If the line is too short, the middle of the name gives way.
 * @param {string} spelling
 */
function oneLineView(spelling) {
  // Two parts would stand in the wrong order, so such a name loses its end instead.
  if (RIGHT_TO_LEFT.test(spelling)) return make('span', { class: 'one-part', dir: 'auto' }, nameView(spelling));
  if (spelling.length <= 2 * NAME_END) return nameView(spelling);
  const units = spelling.split(ESCAPE).flatMap((part, place) => place % 2 ? part : [...part]);
  let cut = spelling.length;
  while (spelling.length - cut < NAME_END) cut -= units.pop()?.length ?? 0;
  cut = GRAPHEMES.segment(spelling).containing(cut)?.index ?? cut;
  const start = make('span');
  const end = make('span');
  if (appendChunk(start, spelling.slice(0, cut), SHORT_CHUNK)) start.append(remark('…'));
  appendChunk(end, spelling.slice(cut), SHORT_CHUNK);
  return make('span', { class: 'bytes two-parts' }, start, end);
}

/**
 * Shows the first chunk, and a button for the next, which is as long as all before it.
 * @param {string} spelling
 */
function spellingView(spelling, length = SHORT_CHUNK) {
  const text = make('span', {}, spelling ? '' : remark('empty'));
  let rest = appendChunk(text, spelling, length);
  const more = link('…\u00a0more', () => {
    rest = appendChunk(text, rest, Math.max(2 * LONG_CHUNK, spelling.length - rest.length));
    if (!rest) more.remove();
  });
  return make('span', { class: 'bytes' }, text, rest && more);
}

/**
 * @param {Excerpt | null} excerpt
 * @returns {excerpt is { start: Bytes, bytes: number }}
 */
const isCut = excerpt => excerpt !== null && typeof excerpt !== 'string' && 'start' in excerpt;

/** @param {Excerpt} excerpt */
const spellStart = excerpt => spell(isCut(excerpt) ? excerpt.start : excerpt);

/** @param {{ bytes: number }} excerpt */
const cutRemark = excerpt => remark(` (the start of ${bytes(excerpt.bytes)})`);

/** @param {Excerpt} excerpt */
function excerptView(excerpt, length = SHORT_CHUNK) {
  const view = spellingView(spellStart(excerpt), length);
  if (isCut(excerpt)) view.append(cutRemark(excerpt));
  return view;
}
