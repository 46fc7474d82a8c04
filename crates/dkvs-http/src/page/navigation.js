// Keeps the space and the opened key in the address, as in `?db=3#color`, for links and the Back button.

/** @type {Space | null} For an address that names neither a space nor a key. */
let homeSpace = null;

/**
 * @param {Space} space
 * @param {string | null} key
 */
function showLocation(space, key) {
  if (space !== chosenSpace) {
    chosenSpace = space;
    drawSpaces();
    listKeys();
  }
  if (key === null) closeKey();
  else openKey(space, key);
  markOpenedKey();
}

/**
 * @param {Space} space
 * @param {string | null} key
 */
function visit(space, key) {
  const address = new URL(`?db=${space}${key === null ? '' : `#${toUrl(key)}`}`, location.href);
  if (address.href !== location.href) history.pushState(null, '', address);
  showLocation(space, key);
}

/** @param {Space} space */
function visitSpace(space) {
  if (space === chosenSpace) listKeys();
  visit(space, null);
  loadSpaces();
}

/**
 * Also brings the key into view, which on a narrow screen is below the list.
 * @param {Space} space
 * @param {string} key
 */
function visitKey(space, key) {
  visit(space, key);
  $('opened').scrollIntoView({ block: 'nearest' });
}

const namedSpace = () => SPACES.find(space => space === new URLSearchParams(location.search).get('db'));

function showAddress() {
  if (access === 'none') return;
  // A bare # is the empty key, which Redis allows.
  const key = location.href.includes('#') ? fromUrl(location.hash.slice(1)) : null;
  showLocation(namedSpace() ?? (key === null ? homeSpace ?? redisDefault() : 'keys'), key);
}

async function startBrowsing() {
  await loadSpaces();
  if (!namedSpace() && !location.href.includes('#')) homeSpace = await firstSpaceWithKeys();
  if (chosenSpace === null) showAddress();
}

window.onpopstate = showAddress;
