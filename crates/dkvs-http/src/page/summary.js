// Puts the kind and size of a key into words, for the list and for the opened key.

/** @type {Partial<Record<Kind, [one: string, many?: string]>>} The unit in which each kind is counted. */
const UNITS = {
  hash: ['field'],
  list: ['element'],
  set: ['member'],
  zset: ['member'],
  stream: ['entry', 'entries'],
  lock: ['client'],
  items: ['item'],
};

/** @param {Kind} kind */
const kindName = kind => kind === 'zset' ? 'sorted set' : kind;

/** @param {Summary} summary */
function kindBadge({ kind, count }) {
  if (kind === 'string' && count !== null && count > 1) return make('span', { class: 'kind siblings' }, `${count} siblings`);
  return make('span', { class: `kind ${kind}` }, kindName(kind));
}

/** @param {Summary} summary */
function countText({ kind, count, has_more: hasMore }) {
  const unit = UNITS[kind];
  if (!unit || count === null) return '';
  if (hasMore && count === 0) return 'none so far';
  return hasMore ? `${whole(count)}+ items` : plural(count, ...unit);
}

/** @param {Summary} summary */
function sizeText({ bytes: size, count, has_more: hasMore }) {
  if (hasMore && count === 0) return 'only deleted or expired items have been scanned';
  return size === null ? '' : `${hasMore ? 'over ' : ''}${bytes(size)}`;
}

/**
 * @param {Space} space
 * @param {Kind | undefined} kind
 */
const isMerging = (space, kind) => space === 'keys' && (kind === 'counter' || kind === 'set' || kind === 'hash');

/**
 * @param {Space} space
 * @param {Summary} summary
 * @returns {Child[]}
 */
function summaryLine(space, summary) {
  const facts = dotted(isMerging(space, summary.kind) && 'merges', countText(summary), sizeText(summary));
  return [kindBadge(summary), ` ${facts}`, ...expiryAfterFacts(summary.expires_ms)];
}

/** @param {number | null} ms */
const expiryAfterFacts = ms => ms ? [' · ', moment('expiry', ms)] : [];
