// The part of the run that is in view, and the pen that draws a lane.
// Invariant: words that would be cut off or cover others are left out; the cursor tells them.

const view = {
  from: 0, to: proof.length, width: 1,
  /** Milliseconds in a pixel. */
  get pixel() { return lengthOf(this) / this.width; },
  /** Where a time is; just outside the lane if it is out of view. */
  x: time => clamp((time - view.from) / view.pixel, -20, view.width + 20),
  shows: span => span.from <= view.to && span.to >= view.from,
};

const ruler = document.createElement('canvas').getContext('2d');
const BADGE = 19;

class Pen {
  shapes = [];
  words = [];
  taken = [];

  path(kind, d) {
    if (d) this.shapes.push(svg('path', { class: kind, d }));
  }

  box(kind, span, y, height, pattern) {
    if (!view.shows(span)) return;
    const x = view.x(span.from), width = Math.max(1, view.x(span.to) - x);
    this.shapes.push(svg('rect', { class: kind, x, y, width, height, fill: pattern ? `url(#${pattern})` : false }));
  }

  /** Writes from `x` on, if there is room up to `limit`. Gives whether there was. */
  write(kind, text, x, y, limit = view.width) {
    const right = x + ruler.measureText(text).width;
    const covers = other => x < other.right + 4 && other.x < right + 4 && Math.abs(other.y - y) < other.reach;
    if (x < 0 || right > limit || this.taken.some(covers)) return false;
    this.taken.push({ x, right, y, reach: 13 });
    this.words.push(svg('text', { class: kind, x, y }, text));
    return true;
  }

  /** Writes the first of the texts that fits into what is seen of a span. */
  within(texts, span, y) {
    const x = Math.max(0, view.x(span.from)) + 4, limit = Math.min(view.width, view.x(span.to)) - 2;
    return limit > x && texts.some(text => this.write('', text, x, y, limit));
  }

  /** Writes at a time, or as near to it as the lane allows. */
  near(text, time, y) {
    return this.write('plain', text, clamp(view.x(time), 0, view.width - ruler.measureText(text).width - 1), y);
  }

  /** Writes so that the text ends `gap` pixels before a time. */
  before(text, time, y, gap) {
    return this.write('plain', text, view.x(time) - ruler.measureText(text).width - gap, y);
  }

  /** Numbers steps where they happened. Those that would cover each other stand side by side, in their order. */
  badges(steps) {
    const places = steps.map(step => view.x(step.at));
    for (let i = 0; i < places.length; i++) places[i] = Math.max(places[i], (places[i - 1] ?? -BADGE / 2) + BADGE);
    for (let i = places.length; i--;) places[i] = Math.min(places[i], (places[i + 1] ?? view.width + BADGE / 2) - BADGE);
    steps.forEach(({ number, wrong, y }, i) => {
      const x = places[i];
      this.taken.push({ x: x - BADGE / 2, right: x + BADGE / 2, y: y + 4, reach: 16 });
      this.words.push(svg('g', { class: wrong ? 'badge wrong' : 'badge' },
        svg('circle', { cx: x, cy: y, r: 9 }), svg('text', { x, y: y + 4 }, String(number))));
    });
  }
}

