// Formats numbers, sizes and times as people read them.

const sum = (list, of) => list.reduce((total, item) => total + of(item), 0);
const whole = number => Math.round(number).toLocaleString('en');
const plural = (count, one, many = `${one}s`) => `${whole(count)} ${count === 1 ? one : many}`;
const sentence = text => `${text.replace(/^./, first => first.toUpperCase())}.`;
const dotted = (...facts) => facts.filter(Boolean).join(' · ');

function short(number) {
  if (number >= 999_500) return `${(number / 1e6).toFixed(1).replace('.0', '')}M`;
  if (number >= 9_995) return `${(number / 1000).toFixed(number < 99_950 ? 1 : 0).replace('.0', '')}k`;
  return number > 0 && number < 9.95 ? number.toFixed(1).replace('.0', '') : whole(number);
}

function bytes(count) {
  const step = Object.entries({ TB: 1e12, GB: 1e9, MB: 1e6, kB: 1e3 }).find(([, size]) => count >= size);
  return step ? `${(count / step[1]).toFixed(count / step[1] < 10 ? 1 : 0)}\u00a0${step[0]}` : `${count}\u00a0B`;
}

/** Formats a disk's size, and rounds it as `dkvs-client status` does. */
function gibibytes(count) {
  const number = count / 2 ** 30;
  return `${number < 10 ? number.toFixed(1) : whole(Math.floor(number))}\u00a0GiB`;
}

function memorySize(count) {
  return count < 2 ** 30 ? `${Math.round(count / 2 ** 20)}\u00a0MiB` : gibibytes(count);
}

/** Formats a duration in at most two units, such as "1 h 29 min". */
function time(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  const minutes = Math.round(seconds / 60);
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return inTwoUnits(seconds, 60, 'min', 's');
  if (minutes < 48 * 60) return inTwoUnits(minutes, 60, 'h', 'min');
  return inTwoUnits(Math.round(minutes / 60), 24, 'days', 'h');
}

/** `count` is in the small unit, of which the large one has `ratio`. */
function inTwoUnits(count, ratio, large, small) {
  const rest = count % ratio;
  return `${whole(Math.floor(count / ratio))} ${large}${rest ? ` ${rest} ${small}` : ''}`;
}

const millis = ms => ms < 1 ? `${ms.toFixed(2)} ms` : ms < 10 ? `${ms.toFixed(1)} ms` : ms < 1000 ? `${Math.round(ms)} ms` : `${(ms / 1000).toFixed(1).replace('.0', '')} s`;
