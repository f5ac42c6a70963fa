// The lanes of the cluster: phases, nodes with their faults, and the map of shards. `figure.js` says what a lane is.

const PATTERNS = { down: 'dense', silent: 'dense', paused: 'upright', cut: 'slant', slow_disk: 'level', bad_disk: 'level' };
const shareOf = shard => shard.range[1] - shard.range[0];
const zoneClass = node => `zone${proof.homes[node][0] % 3}`;

function phaseLane() {
  const phases = proof.head.phases.map(([from, name], i, all) => ({ from, name, to: all[i + 1]?.[0] ?? proof.length }));
  return {
    name: 'phase', height: 18, stops: bordersOf(phases),
    draw(pen) {
      for (const phase of phases) {
        pen.box('well', phase, 0, 18);
        pen.box('edge', phase, -2, 22);
        pen.within([phase.name], phase, 13);
      }
    },
    tell: time => phases.filter(during(time)).map(phase => `Phase “${phase.name}”, for ${duration(lengthOf(phase))}.`),
  };
}

function nodeLane(zone, node) {
  const top = 15, floor = 38;
  const faults = proof.faults.filter(fault => fault.zones.includes(zone));
  const replacements = proof.replacements.filter(replacement => replacement.zone === zone);
  const moves = proof.moves.filter(({ route }) => route.to === zone || route.from === zone);
  const reigns = proof.shards.flatMap(shard => shard.reigns.filter(reign => reign.node === node).map(reign => ({ ...reign, shard })));
  const changes = new Map();
  for (const { from, to, shard } of reigns) {
    changes.set(from, (changes.get(from) ?? 0) + shareOf(shard)).set(to, (changes.get(to) ?? 0) - shareOf(shard));
  }
  let sum = 0;
  const levels = [...changes].sort(([one], [other]) => one - other).map(([at, change]) => [at, sum += change]);
  const role = time => {
    const led = reigns.filter(during(time)).map(reign => reign.shard);
    if (!proof.watches.some(during(time))) return 'Nobody watched the nodes.';
    if (led.length) return `${zone} leads ${counted(led.length, 'shard')}, ${percent(total(led.map(shareOf)))} of all keys.`;
    const isLed = proof.shards.some(shard => shard.reigns.some(reign => reign.node !== null && during(time)(reign)));
    return faults.some(during(time)) || !isLed || proof.zones.length > 3 ? `${zone} leads no shard.` : `${zone} only follows.`;
  };
  const told = fault => lengthOf(fault)
    ? `${fault.what}, for ${fault.ended ? '' : 'at least '}${duration(lengthOf(fault))}.` : `${fault.what}.`;
  const received = (replacement, time) => {
    const [, has, of] = replacement.steps.findLast(([at]) => at <= time) ?? replacement.steps[0];
    return `Node ${replacement.node} replaces the lost one, and has ${has} of ${counted(of, 'shard')}.`;
  };
  return {
    kind: 'node', name: zone, height: 40, middle: () => 27, stops: bordersOf([...reigns, ...faults, ...replacements, ...moves]),
    draw(pen) {
      const outline = levels.map(([at, share]) => `H${view.x(at)}V${floor - share * (floor - top)}`);
      pen.path(`share ${zoneClass(node)}`, `M${view.x(0)},${floor}${outline.join('')}H${view.x(proof.length)}`);
      // Where labels meet, that of a node that is down wins.
      for (const fault of faults.filter(view.shows).sort((one, other) => (other.kind === 'down') - (one.kind === 'down'))) {
        pen.box('fault', fault, top, floor - top, PATTERNS[fault.kind] ?? 'dots');
        pen.near(fault.label, fault.from, top - 4) || pen.before(fault.label, fault.from, top - 4, -6);
      }
      for (const replacement of replacements.filter(view.shows)) {
        const steps = replacement.steps.map(([at, has, of]) => `H${view.x(at)}V${floor - has / of * (floor - top)}`);
        pen.box('well', replacement, top, floor - top);
        pen.path('sign', `M${view.x(replacement.from)},${floor}${steps.join('')}H${view.x(replacement.to)}`);
        pen.near('copying', replacement.from, top - 4);
      }
      for (const move of moves.filter(view.shows)) {
        const receives = move.route.to === zone;
        pen.box('move', move, receives ? top : floor - 4, 4);
        const isFirst = !moves.some(other => other.to === move.from && other.route.to === move.route.to);
        if (isFirst) pen.near(receives ? 'receives' : 'gives', move.from, top - 4);
      }
    },
    tell: time => [
      role(time),
      ...faults.filter(during(time, 2 * view.pixel)).map(told),
      ...replacements.filter(during(time, 2 * view.pixel)).map(replacement => received(replacement, time)),
      ...moves.filter(during(time)).map(({ route }) =>
        `${counted(route.groups, 'replica')} to move from ${route.from} to ${route.to} (${route.reason.replace('_', ' ')}).`),
    ],
  };
}

/** What concerns no node: an outage of the endpoint, or a slow period. */
function elsewhereLane() {
  const faults = proof.faults.filter(fault => !fault.zones.length);
  return faults.length && {
    name: 'elsewhere', height: 32, stops: bordersOf(faults),
    draw(pen) {
      for (const fault of faults.filter(view.shows)) {
        pen.box('fault', fault, 15, 15, PATTERNS[fault.kind] ?? 'dots');
        pen.near(fault.label, fault.from, 11);
      }
    },
    tell: time => faults.filter(during(time, 2 * view.pixel)).map(fault => `${fault.what}, for ${duration(lengthOf(fault))}.`),
  };
}

/** The faults of an older recording, of which only words and times are known. */
function remarkLane() {
  return {
    name: 'faults', height: 20, stops: proof.remarks.map(([at]) => at),
    draw: pen => pen.path('sign', proof.remarks.map(([at]) => `M${view.x(at)},3v14`).join('')),
    tell: time => proof.remarks.filter(([at]) => Math.abs(at - time) < 4 * view.pixel).slice(0, 3).map(([, what]) => `${what}.`),
  };
}

function shardLane() {
  // Tall enough for the names of 16 equal shards.
  const height = Math.round(clamp(greatest(proof.shards.map(shard => 18 / shareOf(shard))), 140, 288));
  const middleOf = shard => total(shard.range) / 2 * height;
  const drawShard = (pen, shard) => {
    const top = shard.range[0] * height, tall = shareOf(shard) * height;
    const name = (texts, span) => tall >= 17 && pen.within(texts, span, middleOf(shard) + 5);
    pen.box('well', shard, top, tall);
    if (!shard.reigns.length) name([shard.name, shard.name.split(' ').at(-1)], shard);
    for (const reign of shard.reigns.filter(view.shows)) {
      const zone = proof.zones[reign.node];
      pen.box(zone ? `reign ${zoneClass(reign.node)}` : '', reign, top, tall, !zone && 'nobody');
      if (!zone) continue;
      pen.box(`rim ${zoneClass(reign.node)}`, reign, top, Math.min(3, tall / 3));
      name([`${shard.name}: ${zone}`, zone, proof.homes[reign.node][1].at(-1)], reign);
    }
    if (tall >= 6) pen.box('edge', shard, top, tall);
  };
  const told = (shard, time) => {
    const reign = shard.reigns.find(during(time));
    const origin = shard.parents.length ? `, ${shard.parents.length > 1 ? 'merged' : 'split'} from ${shard.parents.join(' and ')}` : '';
    const leader = reign ? `${proof.zones[reign.node] ?? 'nobody'} leads it for ${duration(lengthOf(reign))}` : 'its leader was not recorded';
    return sentence(`${shard.name}, ${percent(shareOf(shard))} of all keys${origin}: ${leader}`);
  };
  return {
    kind: 'shard', name: 'all keys', height, stops: bordersOf(proof.shards.flatMap(shard => [shard, ...shard.reigns])),
    middle: name => clamp(middleOf(proof.shards.find(shard => shard.name === name) ?? proof.shards[0]), 10, height - 10),
    rows: time => proof.shards.filter(during(time)).map(middleOf).sort((one, other) => one - other),
    draw: pen => proof.shards.filter(view.shows).forEach(shard => drawShard(pen, shard)),
    tell: (time, y) => proof.shards.filter(during(time))
      .filter(({ range }) => range[0] <= y / height && y / height < range[1]).map(shard => told(shard, time)),
  };
}

