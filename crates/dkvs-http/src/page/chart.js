// Draws a chart of the last minute.

/** A chart has one sample for each second. */
const SAMPLES = 60;
/** This factor keeps the lines of a chart below the number at its top. */
const HEADROOM = 1.16;

class Chart {
  constructor(figure, title, names, format) {
    this.samples = [];
    this.format = format;
    this.values = names.map(() => make('b'));
    this.lines = names.map((_, place) => make('path', place ? { class: 'second' } : {}));
    this.areas = names.map(() => make('path', { class: 'area' }));
    this.top = make('span', { class: 'top' });
    this.cursor = make('line', { class: 'cursor', y1: 0, y2: 100, visibility: 'hidden' });
    this.svg = make('svg', { class: 'chart', viewBox: `0 0 ${SAMPLES - 1} 100`, preserveAspectRatio: 'none', role: 'img', 'aria-label': title },
      ...[0, 50, 100].map(y => make('line', { x1: 0, x2: SAMPLES - 1, y1: y, y2: y })), ...this.areas, ...this.lines, this.cursor);
    const keys = names.map((name, place) => make('span', {}, `${name} `, this.values[place]));
    figure.append(make('figcaption', {}, make('h2', {}, title), make('div', { class: 'keys' }, ...keys)), this.svg,
      make('div', { class: 'axis' }, make('span', {}, '1 min ago'), make('span', {}, 'now')), this.top);
    this.svg.onpointermove = event => {
      const box = this.svg.getBoundingClientRect();
      this.at = Math.round((event.clientX - box.left) / box.width * (SAMPLES - 1));
      this.draw();
    };
    this.svg.onpointerleave = () => { this.at = undefined; this.draw(); };
  }

  add(sample) {
    this.samples.push(sample);
    this.samples.splice(0, this.samples.length - SAMPLES);
    this.draw();
  }

  draw() {
    const highest = Math.max(0, ...this.samples.flat().filter(value => value !== null));
    const unit = 10 ** Math.floor(Math.log10(highest || 1));
    const top = [1, 1.5, 2, 3, 5, 7.5, 10, 15].map(step => step * unit).find(step => step >= highest * HEADROOM) ?? 1;
    const first = SAMPLES - this.samples.length;
    this.lines.forEach((line, place) => {
      let drawn = '', area = '', from = null;
      this.samples.forEach((sample, number) => {
        const x = first + number, value = sample[place];
        if (value === null) {
          from = null;
          return;
        }
        const y = (100 - value / top * 100).toFixed(1);
        if (from === null) area += `M${x} 100`;
        drawn += `${from === null ? 'M' : 'L'}${x} ${y}`;
        area += `L${x} ${y}`;
        from ??= x;
        if (number === this.samples.length - 1 || this.samples[number + 1][place] === null) area += `L${x} 100Z`;
      });
      line.setAttribute('d', drawn);
      this.areas[place].setAttribute('d', area);
    });
    const shown = this.samples[this.at === undefined ? this.samples.length - 1 : this.at - first];
    this.values.forEach((value, place) => { value.textContent = shown?.[place] == null ? '–' : this.format(shown[place]); });
    this.cursor.setAttribute('visibility', this.at === undefined ? 'hidden' : 'visible');
    this.cursor.setAttribute('x1', String(this.at ?? 0));
    this.cursor.setAttribute('x2', String(this.at ?? 0));
    this.top.textContent = highest > 0 ? this.format(top) : '';
  }
}
