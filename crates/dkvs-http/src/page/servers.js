// Draws the list of servers, with the color, health and request rate of each.

const BOUNDS_MS = [.1, .2, .5, 1, 2, 5, 10, 20, 50, 100, 200, 500, 1e3, 2e3, 5e3, 1e4, 1e4];
// Each color is a hue, a saturation and a lightness. Red and amber are reserved for problems.
const COLORS = [[222, 71, 56], [174, 78, 33], [268, 74, 67], [198, 80, 45], [318, 48, 58], [240, 30, 42], [158, 45, 52], [290, 40, 40]];

/** Maps a server's name to its color, its elements, its previous counters and its rates. */
const servers = new Map();
/** Tells whether all servers have the same host, and whether they have the same port. */
let alike = {};

function paint(element, name) {
  const [h, s, l] = servers.get(name)?.color ?? [0, 0, 50];
  element.style.setProperty('--h', h);
  element.style.setProperty('--s', `${s}%`);
  element.style.setProperty('--l', `${l}%`);
  return element;
}

const hostAndPort = name => [name.slice(0, name.lastIndexOf(':')), name.slice(name.lastIndexOf(':'))];

/** Returns the part of a server's name that tells it from the others. */
function label(name) {
  const [host, port] = hostAndPort(name);
  return alike.hosts ? port : alike.ports ? host : name;
}

/** The servers of a datacenter have shades of one hue. */
function colorOf(place, report, reports) {
  if (report?.datacenter) {
    const datacenters = [...new Set(reports.map(other => other.datacenter))].sort();
    const [h, s] = COLORS[datacenters.indexOf(report.datacenter) % COLORS.length];
    const neighbors = reports.filter(other => other.datacenter === report.datacenter);
    return [h, s, 30 + 40 * (neighbors.indexOf(report) + .5) / neighbors.length];
  }
  const [h, s, l] = COLORS[place % COLORS.length];
  return place < COLORS.length ? [h, s, l] : [165 + place * 47 % 160, s, 36 + place * 13 % 34];
}

/** Servers that are still there keep their colors and lines. */
function addServers(reports) {
  const before = new Map(servers), known = ring.servers.map(({ server }) => before.get(server)?.place);
  const free = ring.servers.map((_, place) => place).filter(place => !known.includes(place));
  servers.clear();
  $('servers').replaceChildren();
  ring.servers.forEach(({ server: name, owned }, at) => {
    const place = known[at] ?? free.shift(), report = reports.find(({ server }) => server === name);
    const color = colorOf(place, report, reports);
    servers.set(name, { missed: 0, strayed: 0, rates: [], last: null, ...before.get(name), place, color, owned, datacenter: report?.datacenter });
  });
  const [hosts, ports] = [0, 1].map(part => new Set([...servers.keys()].map(name => hostAndPort(name)[part])).size === 1);
  alike = { hosts, ports };
  $('servers').classList.toggle('many', servers.size > 8);
  for (const [name, server] of servers) {
    const button = make('button', { type: 'button', 'aria-pressed': 'false', title: 'Show its nodes on the ring' }, name);
    const pick = on => {
      $('ring').classList.toggle('picked', on);
      server.part.classList.toggle('pick', on);
    };
    button.onclick = () => {
      const on = button.getAttribute('aria-pressed') !== 'true';
      for (const other of document.querySelectorAll('.servers button')) other.setAttribute('aria-pressed', 'false');
      for (const other of servers.values()) other.part.classList.remove('pick');
      button.setAttribute('aria-pressed', String(on));
      pick(on);
    };
    server.state = make('span', { class: 'state' });
    server.facts = make('p', { class: 'facts' });
    server.machine = make('p', { class: 'facts' });
    server.line = paint(make('path'), name);
    server.number = make('p', { class: 'number' });
    server.row = make('li', {},
      make('div', {}, make('h3', {}, paint(make('span', { class: 'swatch' }), name), button, server.state), server.facts, server.machine),
      make('svg', { class: 'spark', viewBox: `0 0 ${SAMPLES - 1} 100`, preserveAspectRatio: 'none', 'aria-hidden': 'true' }, server.line),
      server.number);
    server.row.onmouseenter = () => document.querySelector('.servers [aria-pressed=true]') || pick(true);
    server.row.onmouseleave = () => document.querySelector('.servers [aria-pressed=true]') || pick(false);
    $('servers').append(server.row);
  }
}

/** Returns a server's state in one word, with its severity and its start. */
function judge(server, report) {
  if (report.health !== 'down') {
    server.missed = 0;
    server.since = null;
    server.seen = true;
    // A server hears of a new ring a moment later than others.
    server.strayed = report.health === 'other_ring' ? server.strayed + 1 : 0;
    if (report.health === 'ok') return ['up', ''];
    const how = { filling: '', cert_expiring: 'warn', clock_off: 'warn', long_step: 'warn', key_nearly_full: 'warn', other_ring: server.strayed > 3 ? 'bad' : 'warn' };
    return [report.health.replaceAll('_', ' '), how[report.health] ?? 'bad'];
  }
  server.missed += 1;
  // If the page has never seen a server up, it cannot know for how long that server has been down.
  if (server.seen) server.since ??= Date.now();
  return server.missed > 1 ? ['down', 'bad'] : ['does not answer', 'warn'];
}

/** Counts the requests since the previous status. A restarted server counts from 0. */
function traffic(server, report) {
  const now = { at: report.uptime_ms, by: Object.fromEntries((report.requests ?? []).map(row => [row.operation, row])) };
  const before = server.last;
  server.last = report.state === 'up' ? now : null;
  if (report.state !== 'up' || !before) return null;
  const again = before.at > now.at, seconds = (now.at - (again ? 0 : before.at)) / 1000;
  const outcomes = row => row ? row.ok + row.not_found + row.unknown + row.unavailable + row.refused : 0;
  const count = name => outcomes(now.by[name]) - (again ? 0 : outcomes(before.by[name]));
  const times = BOUNDS_MS.map((_, bucket) => sum(['put', 'delete'], name =>
    (now.by[name]?.times[bucket] ?? 0) - (again ? 0 : before.by[name]?.times[bucket] ?? 0)));
  return seconds > 0 ? { reads: (count('get') + count('read')) / seconds, writes: (count('put') + count('delete')) / seconds, times } : null;
}

function memoryUse({ memory_limit: limit, memory_used: used, memory_source: source }) {
  if (!limit) return false;
  return `${used ? `${memorySize(used)} of ` : ''}${memorySize(limit)} memory${source === 'assumed' ? ' (assumed)' : ''}`;
}

function machineAndRelease(report) {
  const { disk_free: free, disk_capacity: capacity, version, commit } = report;
  const disk = free !== null && `${gibibytes(free)} ${capacity ? `of ${gibibytes(capacity)} ` : ''}free on disk`;
  return dotted(memoryUse(report), disk, `release ${version}`, commit && `commit ${commit}`);
}

/** A bundle counts as its keys, and not as a register. An owner that does not vote may still lack its copy. */
function holdings({ server, keys, bytes: keyBytes, registers: status }, bundles) {
  const { registers = 0, bytes: registerBytes = 0, voting } = status ?? {};
  const held = voting === 'yes' ? bundles.filter(({ owners }) => owners.includes(server)) : [];
  const others = registers - held.length;
  const counted = (count, one) => `${short(count)} ${one}${count === 1 ? '' : 's'}`;
  return dotted(counted(keys + sum(held, bundle => bundle.keys), 'key'), others > 0 && counted(others, 'register'),
    bytes(keyBytes + registerBytes));
}

function showServer(name, report, reports, bundles) {
  const server = servers.get(name), [word, how] = judge(server, report), now = traffic(server, report);
  const rate = now ? now.reads + now.writes : 0;
  if (now || server.rates.length) server.rates.push(rate);
  server.rates.splice(0, server.rates.length - SAMPLES);
  server.word = word;
  server.how = how;
  server.takesWrites = report.takes_writes;
  server.remedy = [report.health_reason, report.health_advice].filter(Boolean).map(sentence).join(' ');
  server.row.className = how;
  server.part.classList.toggle('down', how === 'bad');
  server.part.classList.toggle('suspect', how === 'warn');
  server.state.textContent = word === 'down' && server.since ? `down for ${time(Date.now() - server.since)}` : word;
  const share = [report.datacenter, server.owned > .9995 ? 'owns all keys' : `owns ${Math.round(server.owned * 100)}% of the keys`].filter(Boolean).join(' · ');
  const hints = sum(reports, other => other.peers?.find(peer => peer.server === name)?.hints ?? 0);
  const kept = hints ? `others keep ${plural(hints, 'write')} for it` : '';
  server.facts.textContent = report.state === 'up'
    ? dotted(share, holdings(report, bundles), kept, how && report.health_reason)
    : dotted(share, kept);
  write(server.machine, report.state === 'up' ? machineAndRelease(report) : '');
  server.number.replaceChildren(...report.state === 'up' ? [short(rate), make('small', {}, ' /s')] : ['–']);
  return now;
}

function drawSparks() {
  const top = Math.max(1, ...[...servers.values()].flatMap(server => server.rates));
  for (const { rates, line } of servers.values()) {
    const first = SAMPLES - rates.length;
    line.setAttribute('d', rates.map((rate, place) => `${place ? 'L' : 'M'}${first + place} ${(90 - rate / top * 65).toFixed(1)}`).join(''));
  }
}
