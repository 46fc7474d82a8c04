// Draws a hash that fits one page as a record. Short values stand side by side, and long ones follow and are folded,
// so that the names of all fields are in view.

/** BullMQ's fields lead in this order. They say which job it is, why it has failed, and what it was given. */
const LEADING_FIELDS = ['name', 'failedReason'];
/** A field stands beside others if its name and value have at most this many characters. */
const BRIEF_NAME_MAX = 12;
const BRIEF_VALUE_MAX = 14;
/** A long value is folded after this many lines or characters, unless it is the last. */
const FOLDED_LINES = 9;
const FOLDED_LENGTH = 600;
/** An `n` after an escaped backslash, as in `C:\\new`, ends no line. */
const AFTER_LINE_END = /(?<=\n|(?<!\\)(?:\\\\)*\\n)/;

/**
 * @param {Excerpt} excerpt
 * @param {number} lengthMax
 */
const isBriefText = (excerpt, lengthMax) => typeof excerpt === 'string' && excerpt.length <= lengthMax && !excerpt.includes('\n');

/** @param {Excerpt[]} cells */
const isBrief = ([name, value]) => isBriefText(name, BRIEF_NAME_MAX) && isBriefText(value, BRIEF_VALUE_MAX);

/**
 * Orders the fields: the leading ones, the brief ones, the long ones, and stack traces, which are the longest.
 * @param {Excerpt[]} cells
 */
function fieldRank(cells) {
  const name = spellStart(cells[0]);
  if (LEADING_FIELDS.includes(name)) return LEADING_FIELDS.indexOf(name) - LEADING_FIELDS.length;
  if (isBrief(cells)) return 0;
  return /stack|trace|exc_info/i.test(name) ? 2 : 1;
}

/** @param {Excerpt[][]} fields */
function recordRows(fields) {
  const ranked = fields.map(cells => ({ cells, rank: fieldRank(cells), name: spellStart(cells[0]) }));
  ranked.sort((one, other) => one.rank - other.rank || byName(one.name, other.name));
  return ranked.map(({ cells: [name, value], rank }, place) => {
    const row = tableRow(excerptView(name), cellView(value, place === ranked.length - 1 ? () => 2 * LONG_CHUNK : foldedLength));
    row.classList.toggle('brief', rank === 0);
    return row;
  });
}

/** @param {string} spelling */
function foldedLength(spelling) {
  const lines = spelling.slice(0, FOLDED_LENGTH).split(AFTER_LINE_END);
  // A button for the rest would take as much space as a short rest.
  if (spelling.length <= FOLDED_LENGTH && lines.length <= FOLDED_LINES + 2) return FOLDED_LENGTH;
  return lines.slice(0, FOLDED_LINES).join('').length;
}
