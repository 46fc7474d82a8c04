// Lets the user choose a space: the quorum keys, the partition keys of items, or a database. Each has its own names.

/**
 * @param {number} first
 * @param {number} length
 */
const numbersFrom = (first, length) => Array.from({ length }, (_, place) => String(first + place));

const REDIS_DATABASES = numbersFrom(0, 32);
const QUORUM_DATABASE = '100';
const REGISTER_DATABASES = numbersFrom(101, 16);
const DATABASES = [...REDIS_DATABASES, ...REGISTER_DATABASES];
const SPACES = ['keys', 'items', ...DATABASES];
const MENU = { 'Redis databases': REDIS_DATABASES, 'Quorum keys': [QUORUM_DATABASE], Registers: REGISTER_DATABASES };
/** The page repeats this many characters of a name that is no space. */
const WRONG_NAME_MAX = 20;

const overviewRequests = new Latest();

/** @type {Promise<void> | null} */
let loadingSpaces = null;

/** @type {Overview | null} */
let overview = null;

/** @type {Space | null} */
let chosenSpace = null;

/** @param {Space} space */
const isDatabase = space => DATABASES.includes(space);

/** @param {string} name It comes from the address or the menu. */
const spaceNamed = name => name === QUORUM_DATABASE ? 'keys' : SPACES.find(space => space === name) ?? null;

/**
 * Returns whether the credential may open a space.
 * @param {Space} space
 */
const isAllowed = space => overview?.allowed?.includes(Number(isDatabase(space) ? space : QUORUM_DATABASE)) ?? true;

/** @param {Space} space */
const isBundle = space => REDIS_DATABASES.includes(space);

/** @param {Space} space */
const spaceName = space => ({ keys: 'Quorum keys', items: 'Items' })[space] ?? `Database ${space}`;

/** @returns {Space} Redis database 0, if the cluster serves it. */
const redisDefault = () => overview?.redis_db0 === 'own' ? '0' : 'keys';

/** @returns {Space} The page opens on this space if none has keys. */
const defaultSpace = () => isAllowed(redisDefault()) ? redisDefault() : SPACES.find(isAllowed) ?? 'keys';

const usedDatabases = () => (overview?.databases ?? []).map(({ db }) => String(db));

/** Returns the spaces that the credential may open, and that may have keys. */
const likelySpaces = () => [...new Set([defaultSpace(), 'keys', 'items', ...usedDatabases()])].filter(isAllowed);

/** @param {Space} space */
function spaceNote(space) {
  if (space === 'items') return 'Partition keys, each with its items in order. Redis clients do not see them.';
  const what = space === 'keys' ? 'Values, and counters, sets and hashes that merge.'
    : isBundle(space) ? 'The keys of one bundle, which live and change together.'
    : 'Registers, collections and locks.';
  const number = space === 'keys' ? QUORUM_DATABASE : space;
  return `${what} Redis clients see them in database ${number}.`;
}

/** @param {Space} space */
function spaceButton(space) {
  const button = make('button', { 'data-id': space }, spaceName(space), make('small'));
  button.onclick = () => visitSpace(space);
  return button;
}

/**
 * @param {Element} button
 * @param {Space} space
 */
function fillSpaceButton(button, space) {
  const count = overview?.databases?.find(({ db }) => String(db) === space)?.keys;
  const facts = count ? `~${short(count)}` : '';
  button.setAttribute('aria-pressed', String(space === chosenSpace));
  button.children[0].setAttribute('title', count ? `About ${plural(count, 'key')}` : '');
  write(button.children[0], facts && ` ${facts}`);
}

/** Buttons stay while their counts change, because a new button would swallow a click that has begun. */
function drawSpaces() {
  const likely = likelySpaces();
  const offered = SPACES.filter(space => space === chosenSpace || likely.includes(space));
  const drawn = [...$('spaces').children].map(button => button.getAttribute('data-id'));
  if (offered.join() !== drawn.join()) redraw($('spaces'), offered.map(spaceButton));
  for (const [place, space] of offered.entries()) fillSpaceButton($('spaces').children[place], space);
  drawMenu();
  write($('space-note'), chosenSpace === null ? wrongNameNote() : spaceNote(chosenSpace));
  $('space-note').classList.toggle('error', chosenSpace === null);
}

/** The menu may be open, so it is drawn only when it changes. */
function drawMenu() {
  const groups = Object.entries(MENU).map(([label, numbers]) => {
    const options = numbers.filter(isAllowed).map(number => make('option', { value: number }, spaceName(number)));
    return make('optgroup', { label }, ...options);
  });
  const menu = [$('db').children[0], ...groups.filter(group => group.hasChildNodes())];
  if (menu.map(part => part.textContent).join('') !== $('db').textContent) $('db').replaceChildren(...menu);
}

function wrongNameNote() {
  const name = spaceInAddress();
  if (!name || spaceNamed(name)) return '';
  return `There is no database “${spell(name.slice(0, WRONG_NAME_MAX))}”. Choose one from 0 to 31, or from 100 to 116.`;
}

/** Redis's database 0 comes first. Each space is asked, because the estimates also count expired keys. */
async function firstSpaceWithKeys() {
  for (const space of likelySpaces()) {
    const asked = ask(`v2/browse/${space}?limit=1`, new AbortController().signal);
    // A refused space is skipped. After another failure, its listing says what is wrong.
    if (await asked.then(page => page.keys.length > 0, error => error.status !== 403)) return space;
  }
  return defaultSpace();
}

/** Callers share the request that is under way. Servers answer it from counters, without a scan. */
const loadSpaces = () => loadingSpaces ??= readOverview();

async function readOverview() {
  const signal = overviewRequests.begin();
  // Every database can be chosen without the overview, and the listing reports an outage.
  const answer = await ask('v2/browse', signal).catch(() => overview);
  if (signal.aborted) return;
  overview = answer;
  loadingSpaces = null;
  drawSpaces();
}

function clearSpaces() {
  overviewRequests.cancel();
  loadingSpaces = null;
  overview = null;
  chosenSpace = null;
  empty('spaces', 'space-note');
  $('db').replaceChildren($('db').children[0]);
}

$('db').onchange = () => visitSpace(spaceNamed(field('db').value) ?? defaultSpace());
// The menu is reset only when it loses the focus, because the arrow keys go on from the chosen option.
$('db').onblur = () => { field('db').value = ''; };
