// Shows ages and TTLs that count on without a request. They follow the server's clock, since the browser's may be wrong.

let serverAheadMs = 0;

const serverNow = () => Date.now() + serverAheadMs;

/**
 * A key may have been renewed since it was read, as locks and sessions are.
 * @type {Record<string, (aheadMs: number) => string>}
 */
const WORDINGS = {
  age: aheadMs => `${time(-aheadMs)} ago`,
  ttl: aheadMs => aheadMs > 0 ? time(aheadMs) : 'expired?',
  expiry: aheadMs => aheadMs > 0 ? `expires in ${time(aheadMs)}` : 'expired, unless it was renewed',
};

/**
 * @param {'age' | 'ttl' | 'expiry'} wording
 * @param {number} ms The time is in milliseconds since 1970.
 */
function moment(wording, ms) {
  const attributes = { 'data-wording': wording, 'data-ms': ms, title: new Date(ms).toLocaleString() };
  return make('time', attributes, WORDINGS[wording](ms - serverNow()));
}

const readNow = () => `Read at ${new Date().toLocaleTimeString()}`;

function updateMoments() {
  for (const element of document.querySelectorAll('time')) {
    const { wording = 'age', ms } = element.dataset;
    write(element, WORDINGS[wording](Number(ms) - serverNow()));
  }
}
