// Keeps the credential, and shows the parts of the page that it opens. The server decides; the page follows its answers.

/** The credential is gone when the tab is closed, and no other site can read it. */
let credential = sessionStorage.getItem('credential');

/** @typedef {'none' | 'read' | 'admin'} Access */

/** @type {Access} */
let access = 'none';

/** @returns {Record<string, string>} */
const authorization = () => credential ? { authorization: `Bearer ${credential}` } : {};

const isMonitor = () => credential?.includes('dkvs1.monitor.') ?? false;

/**
 * A change of access removes all names and values from the page, and asks anew for what is allowed.
 * @param {Access} granted
 */
function setAccess(granted) {
  if (granted !== access) {
    access = granted;
    clearSpaces();
    clearListing();
    closeKey();
    cancelDownloads();
    clearActivity();
    field('prefix').value = '';
    if (access !== 'none') startBrowsing();
  }
  $('page').dataset.access = access;
  $('unlock').hidden = access === 'admin';
  $('forget').hidden = credential === null;
  // Links cannot send a credential.
  for (const anchor of document.querySelectorAll('footer .data')) {
    anchor.toggleAttribute('hidden', access === 'none' || credential !== null);
  }
  if (access === 'read') {
    setHeadline('You may browse the data', '',
      'The health of the servers, the owners of a key and the slowest commands need a credential with the role admin.');
  } else if (access === 'none' && isMonitor()) {
    setHeadline('This credential is not enough', 'bad',
      'The role monitor only fetches the metrics. Enter a credential with the role read or admin.');
  } else if (access === 'none' && credential) {
    setHeadline('This credential is not accepted', 'bad', 'It may be mistyped, revoked, or of another cluster.');
  } else if (access === 'none') {
    setHeadline('This cluster has a key', 'warn',
      'Enter a credential. The role read shows the data, and admin also the servers. This page forgets it when you close the tab.');
  }
}

/** @param {string | null} entered */
function useCredential(entered) {
  credential = entered;
  if (entered === null) sessionStorage.removeItem('credential');
  else sessionStorage.setItem('credential', entered);
  setAccess('none');
  setHeadline('Looking for the servers', '', '');
  pollStatus();
}

$('unlock').onsubmit = event => {
  event.preventDefault();
  useCredential(field('credential').value.trim());
  field('credential').value = '';
};

$('forget').onclick = () => {
  history.replaceState(null, '', location.pathname);
  useCredential(null);
};
