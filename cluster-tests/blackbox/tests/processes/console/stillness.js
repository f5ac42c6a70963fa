// Notes where the controls of the shown view are, and reports those that move.
window.stillness = (() => {
  /** The rows of these lists follow the data, except under the pointer. */
  const LISTS = '#log-events, #keys, #busiest, #rows, #lag-groups';

  const shown = (selector) => [...document.querySelectorAll(selector)].filter((one) => one.checkVisibility({ visibilityProperty: true }));

  /** What a control is for. The page may replace its element with an equal one. */
  function nameOf(control) {
    const owner = control.closest('[id]');
    const place = [...owner.querySelectorAll(control.tagName)].indexOf(control);
    const purpose = control.closest(LISTS) ? control.textContent : place;
    return `${control.tagName} ${purpose} of #${owner.id} ${control.closest('[data-node]')?.dataset.node ?? ''}`;
  }

  /** Each list has its first row here. */
  const targets = () => [...shown('button').filter((one) => !one.closest(LISTS)), ...shown(LISTS).flatMap((list) => list.querySelector('a, button') ?? [])];

  const places = new Map();
  const moved = new Set();
  setInterval(() => {
    for (const control of shown('button, input, select').filter((one) => !one.closest(LISTS))) {
      const { x, y, width, height } = control.getBoundingClientRect();
      const [name, middle] = [nameOf(control), [x + width / 2, y + height / 2]];
      const first = places.get(name) ?? middle;
      places.set(name, first);
      if (Math.abs(first[0] - middle[0]) > width / 2 || Math.abs(first[1] - middle[1]) > 1) moved.add(`${name} from ${first} to ${middle}`);
    }
  }, 50);

  // Scrolling moves everything, and is the user's doing.
  addEventListener('scroll', () => places.clear());

  function nameAt(x, y) {
    const control = document.elementFromPoint(x, y).closest('a, button');
    return control && nameOf(control);
  }

  return { targets, nameAt, moved };
})();
