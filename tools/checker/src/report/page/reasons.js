// Why the cluster changed: lanes for the nodes' changes of health and for the elections, and the same as a list.
/* global proof, view, html, moment, counted */
/* exported reasonLanes, reasonList */

/** @typedef {{ at: number, isTrouble: boolean, label: string, says: string, node?: string }} Reason */

/** @type {Reason[]} */
const healthChanges = proof.health.map(({ at, node, what, suspect }) =>
  ({ at, node, isTrouble: suspect !== null, label: what.split(',')[0], says: `${node} ${what}.` }));

/** @type {Reason[]} */
const elections = proof.elections.map(({ at, shard, old, new: leader, why, is_forced }) => ({
  at, isTrouble: is_forced, label: `${old} → ${leader}`,
  says: `${leader} leads ${shard} ${leader === old ? 'again' : `in place of ${old}`}: ${why}.`,
}));

/** @param {string} name @param {Reason[]} reasons */
function reasonLane(name, reasons) {
  const toldMax = 4;
  return reasons.length && {
    name, height: 20, stops: reasons.map(reason => reason.at),
    draw(pen) {
      reasons.forEach(({ at, isTrouble, label }, i) => {
        if (!view.shows({ from: at, to: at })) return;
        const x = view.x(at);
        pen.path(isTrouble ? 'move' : 'sign', isTrouble ? `M${x - 4},6h8l-4,8z` : `M${x - 4},14h8l-4,-8z`);
        pen.write('plain', label, x + 7, 14, Math.min(view.width, view.x(reasons[i + 1]?.at ?? Infinity) - 6));
      });
    },
    tell(time) {
      const near = reasons.filter(({ at }) => Math.abs(at - time) <= 6 * view.pixel).map(reason => reason.says);
      return near.length > toldMax ? [...near.slice(0, toldMax), `And ${near.length - toldMax} more.`] : near;
    },
  };
}

function reasonLanes() {
  const nodes = [...new Set(healthChanges.map(change => change.node))].sort();
  const ofNodes = nodes.map(node => reasonLane(node, healthChanges.filter(change => change.node === node)));
  return [...ofNodes, reasonLane('elections', elections)];
}

function reasonList() {
  const all = [...healthChanges, ...elections].sort((one, other) => one.at - other.at);
  const changes = counted(healthChanges.length, 'change of health', 'changes of health');
  return all.length && html('details', {},
    html('summary', {}, html('b', {}, 'Why: '), `${changes} and ${counted(elections.length, 'election')}`),
    html('ol', { class: 'scrolls', tabindex: 0 },
      all.map(({ at, says }) => html('li', {}, html('time', { class: 'soft' }, moment(at)), ' ', says))));
}

