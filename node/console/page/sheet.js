// A canvas, cleared and sharp, with pens that take the names of the colours in tokens.css.

const HATCH_PX = 9;

export const clamp = (value, least, most) => Math.min(most, Math.max(least, value));

export class Sheet {
  #colours = new Map();
  #pen;

  constructor(canvas) {
    [this.width, this.height] = [canvas.clientWidth, canvas.clientHeight];
    [canvas.width, canvas.height] = [this.width * devicePixelRatio, this.height * devicePixelRatio];
    this.#pen = canvas.getContext('2d');
    this.#pen.scale(devicePixelRatio, devicePixelRatio);
    this.#pen.font = '12px system-ui, sans-serif';
    this.#pen.lineJoin = 'round';
  }

  /** Only a computed style tells which half of `light-dark()` holds. */
  #colour(name) {
    if (!this.#colours.has(name)) {
      this.#pen.canvas.style.color = `var(--${name})`;
      this.#colours.set(name, getComputedStyle(this.#pen.canvas).color);
    }
    return this.#colours.get(name);
  }

  box(colour, x, y, width, height) {
    this.#pen.fillStyle = this.#colour(colour);
    this.#pen.fillRect(x, y, width, height);
  }

  frame(colour, x, y, width, height, line = 1) {
    Object.assign(this.#pen, { strokeStyle: this.#colour(colour), lineWidth: line });
    this.#pen.strokeRect(x + line / 2, y + line / 2, width - line, height - line);
  }

  /** Diagonal lines across a box. */
  hatch(colour, x, y, width, height) {
    const pen = this.#pen;
    pen.save();
    pen.beginPath();
    pen.rect(x, y, width, height);
    pen.clip();
    for (let left = x - height; left < x + width; left += HATCH_PX) this.line(colour, [[left, y + height], [left + height, y]], 0.5);
    pen.restore();
  }

  line(colour, points, lineWidth = 1.5, dashes = []) {
    const pen = Object.assign(this.#pen, { strokeStyle: this.#colour(colour), lineWidth });
    pen.setLineDash(dashes);
    pen.beginPath();
    points.forEach(([x, y]) => pen.lineTo(x, y));
    pen.stroke();
    pen.setLineDash([]);
  }

  text(colour, words, x, y, textAlign = 'left') {
    Object.assign(this.#pen, { fillStyle: this.#colour(colour), textAlign }).fillText(words, x, y);
  }

  /** The words, cut to a width; none if too little of them would be left. */
  fitted(words, width) {
    const fits = (text) => this.#pen.measureText(text).width <= width;
    if (fits(words)) return words;
    for (let length = words.length - 1; length >= 3; length--) {
      if (fits(`${words.slice(0, length)}…`)) return `${words.slice(0, length)}…`;
    }
    return '';
  }
}
