// Keeps the view in the address, for links, a reload and the Back button. An example with every part is
// `?db=0&q=bull:&kind=zset&group=1&order=reverse&element=7#bull:mail:failed`.

/** @type {Space | null} The page shows this space if the address names neither a space nor a key. */
let homeSpace = null;

/**
 * How a change enters the history. All pauses in typing and the submission share one entry.
 * @typedef {'new' | 'typed' | 'submitted' | 'amended'} Change
 */

/** @returns {Record<string, string | null>} */
const searchParameters = () => ({
  db: chosenSpace,
  q: field('prefix').value || null,
  kind: field('kind').value || null,
  group: field('group').checked ? '1' : null,
});

/** @param {Change} change */
function saveAddress(change = 'new') {
  if (chosenSpace === null) return;
  const parameters = { ...searchParameters(), order: opened?.isReversed ? 'reverse' : null, element: opened?.element ?? null };
  const pairs = Object.entries(parameters).flatMap(([name, text]) => text === null ? [] : `${name}=${percentEncoded(utf8(text))}`);
  const address = new URL(`?${pairs.join('&')}${opened ? `#${toUrl(opened.key)}` : ''}`, location.href);
  const goesOnTyping = history.state === 'typed' && change !== 'new';
  if (address.href === location.href && !goesOnTyping) return;
  if (goesOnTyping || change === 'amended') history.replaceState(change, '', address);
  else history.pushState(change, '', address);
}

/**
 * @param {Space} space
 * @param {string | null} key
 * @param {Change} change
 */
function visit(space, key, change = 'new') {
  if (space !== chosenSpace) showSpace(space);
  if (key === null) showNoKey();
  else openKey({ space, key, isReversed: false, element: null });
  markOpenedKey();
  saveAddress(change);
}

/** @param {Space | null} space It is `null` if the address names a database that does not exist. */
function showSpace(space) {
  chosenSpace = space;
  drawSpaces();
  listKeys();
}

function showNoKey() {
  closeKey();
  loadOwners();
}

/** @param {Space} space */
function visitSpace(space) {
  if (space === chosenSpace) listKeys();
  visit(space, null);
  loadSpaces();
}

/**
 * Opens a key and brings it into view. On a narrow screen it is below the list.
 * @param {Space} space
 * @param {string} key
 */
function visitKey(space, key) {
  visit(space, key);
  $('opened').scrollIntoView({ block: 'nearest' });
}

const spaceInAddress = () => new URLSearchParams(location.search).get('db');

/** Sets the controls of the search as the address says. Returns whether one of them has changed. */
function restoreSearch() {
  const parameters = new URLSearchParams(location.search);
  const before = JSON.stringify(searchParameters());
  field('prefix').value = parameters.get('q') ?? '';
  field('kind').value = FILTERED_KINDS.find(kind => kind === parameters.get('kind')) ?? '';
  field('group').checked = parameters.get('group') === '1';
  return JSON.stringify(searchParameters()) !== before;
}

/** @param {boolean} isNewSearch */
function showAddress(isNewSearch) {
  const parameters = new URLSearchParams(location.search);
  // A bare # is the empty key, which Redis allows.
  const key = location.href.includes('#') ? fromUrl(location.hash.slice(1)) : null;
  const space = spaceNamed(spaceInAddress() || (key === null ? homeSpace ?? defaultSpace() : 'keys'));
  // A scan may have been long, so its rows stay if only the opened key differs.
  if (isNewSearch || space === null || space !== chosenSpace) showSpace(space);
  if (space === null || key === null) showNoKey();
  else openKey({ space, key, isReversed: parameters.get('order') === 'reverse', element: elementIn(parameters) });
  markOpenedKey();
}

/**
 * Returns the element that is looked up. A malformed one is ignored.
 * @param {URLSearchParams} parameters
 */
function elementIn(parameters) {
  try {
    return spellBinary(parseSpelling(parameters.get('element') ?? '')) || null;
  } catch {
    return null;
  }
}

async function startBrowsing() {
  // The user may change the search while the requests below are under way.
  restoreSearch();
  await loadSpaces();
  if (!spaceInAddress() && !location.href.includes('#')) homeSpace = await firstSpaceWithKeys();
  if (chosenSpace === null && access !== 'none') showAddress(true);
}

window.onpopstate = () => {
  if (access !== 'none') showAddress(restoreSearch());
};
