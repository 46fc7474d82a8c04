// Draws the ring, and the place of a key on it.

const STEPS = Array.from({ length: 17 }, (_, step) => step / 16);
const CENTER = 220, RADIUS = 186;

/** @type {any} The answer of /v2/ring. */
let ring = null;

const point = (fraction, radius) => {
  const angle = (fraction - .25) * 2 * Math.PI;
  return [CENTER + radius * Math.cos(angle), CENTER + radius * Math.sin(angle)].map(value => value.toFixed(2)).join(' ');
};
const arc = (from, to, radius) => `M${point(from, radius)}A${radius} ${radius} 0 ${to - from > .5 ? 1 : 0} 1 ${point(to, radius)}`;
const fractionOf = hex => parseInt(hex.slice(0, 8), 16) / 2 ** 32;

/** A virtual node serves the part of the ring that ends at its token. */
function parts() {
  const found = new Map([...servers.keys()].map(name => [name, /** @type {number[][]} */ ([])]));
  if (ring.nodes.length === 0) {
    let from = 0;
    for (const { server, share } of ring.servers) found.get(server)?.push([from, from += share]);
    return found;
  }
  const nodes = ring.nodes.map(node => [fractionOf(node.token), node.server]);
  let before = nodes.at(-1)[0] - 1;
  for (const [token, server] of nodes) {
    found.get(server)?.push([before, token]);
    before = token;
  }
  return found;
}

function drawRing() {
  const svg = $('ring'), gap = Math.min(.0007, .12 / Math.max(1, ring.nodes.length));
  svg.replaceChildren();
  for (const [name, arcs] of parts()) {
    const drawn = arcs.map(([from, to]) => to - from > 3 * gap ? [from + gap, to - gap] : [from, to]);
    const path = drawn.map(([from, to]) => to - from > .999 ? arc(0, .5, RADIUS) + arc(.5, 1, RADIUS) : arc(from, to, RADIUS)).join('');
    const part = paint(make('path', { class: 'part', d: path }), name);
    servers.get(name).part = part;
    svg.append(part);
  }
  svg.append(make('g', { id: 'walk' }),
    make('text', { class: 'rate', id: 'rate', x: CENTER, y: CENTER + 12 }, '0'),
    make('text', { class: 'unit', x: CENTER, y: CENTER + 40 }, 'requests per second'));
  const shares = ring.servers.map(({ server, share }) => `${server} ${Math.round(share * 100)}%`).join(', ');
  svg.setAttribute('aria-label', `The ring has ${plural(sum(ring.servers, server => server.nodes), 'virtual node')}. First copies: ${shares}.`);
}

/** Shows the key's position, and the first virtual node of each owner clockwise from there. */
function drawWalk(position, owners) {
  const walk = $('walk'), start = fractionOf(position);
  const tokens = owners.map(owner => {
    const own = ring.nodes.filter(node => node.server === owner.server);
    const next = own.find(node => node.token.slice(0, 4) >= position.slice(0, 4)) ?? own[0];
    return next ? fractionOf(next.token) : start;
  });
  walk.replaceChildren(
    make('path', { class: 'pin-line', d: `M${point(start, RADIUS - 15)}L${point(start, RADIUS + 22)}` }),
    make('path', { class: 'pin', d: (([x, y]) => `M${x} ${y}m-7 0a7 7 0 1 0 14 0a7 7 0 1 0 -14 0`)(point(start, RADIUS + 25).split(' ')) }));
  const ahead = tokens.map(token => token < start ? token + 1 : token), last = Math.max(...ahead);
  const middle = (Math.min(...ahead) + last) / 2;
  if (last > start) walk.append(make('path', { class: 'walk', d: arc(start, last, RADIUS - 22) }));
  // The numbers stand in the order of their nodes, on a circle that no line enters.
  const clockwise = owners.map((_, place) => place).sort((a, b) => ahead[a] - ahead[b]);
  clockwise.forEach((place, rank) => {
    const owner = owners[place], down = owner.state === 'down' ? ' down' : '';
    const spread = middle + (rank - (owners.length - 1) / 2) * .032;
    const bend = STEPS.map(step => point(ahead[place] + (spread - ahead[place]) * step * step * (3 - 2 * step), RADIUS - 22 - 30 * step));
    const [x, y] = point(spread, RADIUS - 62).split(' '), [dotX, dotY] = bend[0].split(' ');
    walk.append(
      paint(make('path', { class: `owner-line${down}`, d: `M${bend.join('L')}` }), owner.server),
      make('circle', { class: `owner-dot${down}`, cx: dotX, cy: dotY, r: 3.5 }),
      paint(make('circle', { class: `owner-line${down}`, cx: x, cy: y, r: 10 }), owner.server),
      make('text', { class: 'owner-number', x, y }, place + 1));
  });
}
