// Polls the status once a second. Its answer also tells what the credential may see.

const POLL_PAUSE_MS = 1000;
const STATUS_TIMEOUT_MS = 5000;
/** The spaces, the owners and the activity are refreshed once in this many polls. */
const DETAIL_POLLS = 3;

const statusRequests = new Latest();
let lastHeardMs = 0;

// The panes end at the lower edge of the window, however many lines the header and the spaces take above them.
new ResizeObserver(() => {
  const top = document.querySelector('.browser')?.getBoundingClientRect().top ?? 0;
  requestAnimationFrame(() => $('data').style.setProperty('--above', `${Math.round(top + scrollY)}px`));
}).observe($('page'));

/** @param {AbortSignal} signal */
async function loadStatus(signal) {
  const status = await ask('v2/status', signal, STATUS_TIMEOUT_MS);
  if (ring?.ring !== status.ring) {
    ring = await ask('v2/ring', signal, STATUS_TIMEOUT_MS);
    addServers(status.servers);
    drawRing();
    loadOwners();
  }
  setAccess('admin');
  showCluster(status);
}

/** @param {boolean} isConnected */
function showConnection(isConnected) {
  $('page').classList.toggle('lost', !isConnected || access === 'none');
  write($('live'), !isConnected ? 'no connection' : access === 'none' ? 'locked' : 'live');
  if (isConnected) {
    lastHeardMs = Date.now();
    return;
  }
  const age = lastHeardMs ? `What you see is ${time(Date.now() - lastHeardMs)} old.` : 'Is it running?';
  setHeadline('The server of this page does not answer', 'warn', `${age} Trying again.`);
}

function refreshDetails() {
  if (access === 'none' || $('page').classList.contains('lost')) return;
  loadSpaces().then(refreshListing);
  if (access !== 'admin') return;
  refreshOwners();
  refreshActivity();
}

/** Polls until the next call takes over. */
async function pollStatus() {
  const signal = statusRequests.begin();
  for (let poll = 0; !signal.aborted; poll++) {
    const began = performance.now();
    let isUnsure = false;
    try {
      await loadStatus(signal);
      showConnection(true);
      // A server that has missed one question is asked again at once.
      isUnsure = [...servers.values()].some(server => server.how === 'warn' && (server.missed || server.strayed));
    } catch (error) {
      if (signal.aborted) return;
      if (!(error instanceof Failure)) console.error(error);
      // The credential is valid, and every role but monitor may read.
      if (error.status === 403) setAccess(isMonitor() ? 'none' : 'read');
      showConnection(error.status === 401 || error.status === 403);
    }
    if (poll % DETAIL_POLLS === 0 && !document.hidden) refreshDetails();
    updateMoments();
    const pause = (document.hidden ? 5 : 1) * POLL_PAUSE_MS - (performance.now() - began);
    await sleep(isUnsure ? 50 : Math.max(100, pause));
  }
}

pollStatus();
