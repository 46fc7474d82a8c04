// Shows what /v2/status tells of the whole cluster: the headline, traffic, datacenters, registers and anti-entropy.

const PAIRS_SHOWN = 6;
const HEADLINE_NAMES_MAX = 3;
/** Writes in flight explain a lag of up to this many milliseconds. */
const LAG_CALM = 2000;

const charts = [
  new Chart($('traffic'), 'Requests per second', ['reads', 'writes'], short),
  new Chart($('latency'), 'Write latency of quorum keys', ['median', 'p99'], millis),
];

/** Estimates a percentile of the writes' latency from the buckets of a histogram. */
function quantile(times, part) {
  const all = sum(times, count => count);
  if (all <= 0) return null;
  let before = 0;
  for (const [bucket, count] of times.entries()) {
    if (before + count >= all * part) {
      const from = BOUNDS_MS[bucket - 1] ?? 0;
      return from + (BOUNDS_MS[bucket] - from) * (all * part - before) / count;
    }
    before += count;
  }
  return BOUNDS_MS.at(-1);
}

function setHeadline(text, how, sub) {
  write($('headline'), text);
  $('headline').className = how;
  write($('sub'), sub);
}

/** Describes a membership change: the servers that join or leave, and the work that is left. */
function inWords({ joining, leaving, waits_for: absent, partitions_left: left }) {
  const list = (names, one, many) => names.length ? `${names.map(label).join(', ')} ${names.length === 1 ? one : many}. ` : '';
  const work = left ? `${plural(left, 'partition')} to compare.` : 'Almost done.';
  return list(joining, 'joins', 'join') + list(leaving, 'leaves', 'leave')
    + (absent.length ? `Waiting for ${absent.map(label).join(', ')}.` : work);
}

const copiesOf = count => plural(count, 'copy', 'copies');

/** Shows each datacenter's servers, and the age of the oldest write that it may lack. */
function showDatacenters(datacenters, own) {
  $('datacenters-section').hidden = !datacenters.length;
  $('datacenters').replaceChildren(...datacenters.map(({ name, servers: count, up, copies, lag_ms: lag }) => {
    const isUnknown = lag === null && datacenters.length > 1;
    const behind = isUnknown ? 'lag unknown' : lag === null ? ''
      : lag < LAG_CALM ? `lag ${whole(lag)} ms` : `may lack the writes of ${time(lag)}`;
    const facts = [up === count ? plural(count, 'server') : `${up} of ${count} answer`, copiesOf(copies), behind];
    return make('li', up < count || isUnknown || lag >= LAG_CALM ? { class: 'busy' } : {},
      make('span', {}, name === own ? `${name} (this page)` : name), make('span', {}, facts.filter(Boolean).join(' · ')));
  }));
}

/** Returns whether this page's server reaches no majority of a register's owners. */
const haveRegistersStopped = datacenters => datacenters.length > 0
  && 2 * sum(datacenters, ({ up, copies }) => Math.min(up, copies)) <= sum(datacenters, ({ copies }) => copies);

function showHeadline(change, datacenters, own) {
  const all = [...servers.values()];
  const absent = [...servers.keys()].filter(name => servers.get(name).word === 'down');
  const down = absent.length;
  const bad = [...servers].find(([, server]) => server.how === 'bad' && server.word !== 'down');
  const slow = [...servers].find(([, server]) => server.word === 'does not answer');
  const warned = [...servers].find(([, server]) => server.word === 'cert expiring');
  const unable = all.filter(server => server.how === 'bad' && !server.takesWrites).length;
  // Registers need a majority, however low R and W are.
  const spare = ring.n - Math.max(ring.r, ring.w, Math.floor(ring.n / 2) + 1);
  const placed = datacenters.map(({ name, copies }) => `${copiesOf(copies)} in ${name}`).join(' and ');
  const copies = `Each key has ${placed || copiesOf(ring.n)}. Reads wait for ${ring.r}, writes for ${ring.w}.`;
  const away = datacenters.filter(({ name, up }) => !up && name !== own);
  const stopped = haveRegistersStopped(datacenters);
  if (down && down === sum(away, datacenter => datacenter.servers)) {
    const working = stopped ? 'Quorum keys, with the counters, sets and hashes that merge,' : 'All keys';
    setHeadline(`${away.map(({ name }) => name).join(', ')} cannot be reached${stopped ? ', and registers have stopped' : ''}`, 'bad',
      `${working} go on in ${own}, and the datacenters exchange their writes when the link is back.`
      + (stopped ? ' Registers, locks and bundles need a majority of all copies, so they fail until then.' : ''));
  } else if (down) {
    const names = absent.slice(0, HEADLINE_NAMES_MAX).join(', ') + (down > HEADLINE_NAMES_MAX ? ', …' : '');
    const text = down === all.length ? 'No server answers' : `${down} of ${all.length} servers ${down === 1 ? 'is' : 'are'} down: ${names}`;
    setHeadline(text, 'bad', unable <= spare
      ? 'Every key still has enough copies for reads and writes. A server catches up when it is back.'
      : `Some keys ${all.length > ring.n ? 'may ' : ''}have too few copies for reads or writes. Start the servers, or repair the network.`);
  } else if (bad) setHeadline(`${bad[0]}: ${bad[1].word}`, 'bad', bad[1].remedy);
  else if (slow) setHeadline(`${slow[0]} does not answer`, 'warn', 'Asking again.');
  else if (change) setHeadline('The servers are changing', '', inWords(change));
  else if (warned) setHeadline(`${warned[0]}: ${warned[1].word}`, 'warn', warned[1].remedy);
  else setHeadline(all.length === 1 ? 'The server is up' : `All ${all.length} servers are up`, '', copies);
  document.title = down ? `${down} down · DKVS` : bad ? `${bad[1].word} · DKVS` : 'DKVS';
}

/** Shows the hints that wait for a server, and the anti-entropy state of each pair. */
function showCopies(reports) {
  const rows = [], seen = new Set();
  for (const report of reports) {
    for (const peer of report.peers ?? []) {
      if (peer.hints) {
        rows.push([3, peer.hints, `${label(report.server)} keeps ${plural(peer.hints, 'write')} for ${label(peer.server)}`, bytes(peer.hint_bytes)]);
      }
      const pair = [report.server, peer.server].sort().join();
      if (seen.has(pair) || !report.takes_writes || !servers.get(peer.server)?.takesWrites) continue;
      seen.add(pair);
      const names = `${label(report.server)} and ${label(peer.server)}`;
      if (peer.differing_partitions) {
        rows.push([2, peer.differing_partitions, names, `differ in ${plural(peer.differing_partitions, 'partition')}, copying`]);
      } else {
        const found = peer.agreed_ms === null ? 'not compared yet' : `found equal ${time(peer.agreed_ms)} ago`;
        rows.push([1, peer.agreed_ms ?? Infinity, names, found]);
      }
    }
  }
  rows.sort((a, b) => b[0] - a[0] || b[1] - a[1]);
  const items = rows.slice(0, PAIRS_SHOWN).map(([rank, , names, text]) =>
    make('li', rank > 1 ? { class: 'busy' } : {}, make('span', {}, names), make('span', {}, text)));
  if (rows.length > PAIRS_SHOWN) items.push(make('li', {}, make('span', { class: 'soft' }, `and ${rows.length - PAIRS_SHOWN} more pairs of servers`)));
  if (!items.length) items.push(make('li', {}, make('span', { class: 'soft' }, servers.size > 1 ? 'No two servers are up.' : 'There is one copy only.')));
  $('copies').replaceChildren(...items);
}

/** Names each server that is a writer, with the numbers of its Redis databases. */
function writersInWords(bundles) {
  const databases = new Map();
  for (const { db, writer } of bundles.filter(bundle => bundle.writer)) {
    databases.set(writer, [...databases.get(writer) ?? [], db]);
  }
  return [...databases].map(([writer, numbers]) =>
    `${label(writer)} for database${numbers.length === 1 ? '' : 's'} ${numbers.join(', ')}`);
}

/** Shows which servers vote and write, how many registers they hold, and the outcomes of their commands. */
function showRegisters(reports, hasRegisters, db0, stopped, bundles) {
  const row = (name, text, isOdd) => make('li', isOdd ? { class: 'busy' } : {}, make('span', {}, name), make('span', {}, text));
  const all = reports.map(report => report.registers).filter(Boolean), total = field => sum(all, one => one[field]);
  if (!hasRegisters && !all.length) {
    $('registers').replaceChildren(make('li', {}, make('span', { class: 'soft' }, 'They start when all servers have met, and are new enough.')));
    return;
  }
  const why = { checking: 'checks its disk', no: 'has no vote' };
  const absent = reports.filter(report => report.registers?.voting !== 'yes')
    .map(report => `${label(report.server)} ${why[report.registers?.voting] ?? 'does not answer'}`);
  const refused = new Map();
  for (const { command, reason, count } of all.flatMap(one => one.refused_commands)) {
    const counts = refused.get(reason) ?? new Map();
    refused.set(reason, counts.set(command, (counts.get(command) ?? 0) + count));
  }
  const most = counts => [...counts].sort((a, b) => b[1] - a[1]).map(([command, count]) => `${command} ${short(count)}×`);
  const isClosed = db0 === 'closed';
  const useBundle = `Use a database from ${isClosed ? 16 : 0} to 31`;
  const cures = { quorum_keys: useBundle, several_keys: `${useBundle}, the same one for all keys of a step`,
    limit: 'Too large, so nothing was changed', flush_off: 'Set redis_flush', unsupported: 'Not in DKVS' };
  const some = list => [...list.slice(0, PAIRS_SHOWN), ...list.length > PAIRS_SHOWN ? [`${list.length - PAIRS_SHOWN} more`] : []];
  const writers = writersInWords(bundles);
  $('registers').replaceChildren(
    ...stopped ? [row('Stopped', 'too few servers answer for a majority', true)] : [],
    row('Taking part', [`${reports.length - absent.length} of ${plural(reports.length, 'server')}`, ...some(absent)].join(' · '), absent.length),
    ...writers.length ? [row('Writers', writers.join(' · '))] : [],
    row('Copies', [plural(total('registers'), 'value'), plural(total('tombstones'), 'deletion'), bytes(total('bytes'))].join(' · ')),
    row('Commands since the start', `${short(total('done'))} done · ${short(total('not_done'))} not done · ${short(total('unknown'))} unknown`),
    row('Contention', `${plural(total('conflicts'), 'failed compare-and-set')} · ${plural(total('refused_rounds'), 'collision')} between servers`),
    ...isClosed ? [row('Redis databases 0 to 15', 'closed. “dkvs-client cluster renumber” opens them, empty')] : [],
    ...[...refused].map(([reason, counts]) => row('Refused', `${some(most(counts)).join(' · ')}. ${cures[reason]}`, true)));
}

function showCluster({ servers: all, change, has_registers: hasRegisters, redis_db0: db0, datacenters, datacenter, bundles }) {
  const reports = all.filter(report => servers.has(report.server));
  const now = reports.map(report => showServer(report.server, report, reports, bundles)).filter(Boolean);
  const reads = sum(now, server => server.reads), writes = sum(now, server => server.writes);
  const times = BOUNDS_MS.map((_, bucket) => sum(now, server => server.times[bucket]));
  $('rate').textContent = short(reads + writes);
  if (now.length || charts[0].samples.length) {
    charts[0].add([reads, writes]);
    charts[1].add([quantile(times, .5), quantile(times, .99)]);
  }
  for (const [word, names] of [['joins', change?.joining], ['leaves', change?.leaving]]) {
    for (const server of (names ?? []).map(name => servers.get(name))) {
      if (server?.word === 'up') write(server.state, word);
    }
  }
  drawSparks();
  showHeadline(change, datacenters, datacenter);
  showDatacenters(datacenters, datacenter);
  showRegisters(reports, hasRegisters, db0, haveRegistersStopped(datacenters), bundles);
  showCopies(reports);
}
