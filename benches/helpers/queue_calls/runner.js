// The command line of the programs in JavaScript. ../queue_libraries.py describes it.
const [url, state, call] = process.argv.slice(2);

async function measure({ add, count, calls }) {
  if (!call) return add();
  const before = await count();
  const began = performance.now();
  const result = await calls[call]();
  const seconds = (performance.now() - began) / 1000;
  const listed = Array.isArray(result) ? result.length : 0;
  return JSON.stringify({ seconds, before, after: await count(), listed });
}

function fail(error) {
  console.error(error.message);
  process.exit(1);
}

function run(library) {
  measure(library).then((line) => process.stdout.write(`${line}\n`, () => process.exit()), fail);
}

const { hostname, port, pathname } = new URL(url);
module.exports = { host: hostname, port: Number(port), db: Number(pathname.slice(1)), state, run, fail };
