// The lane of latencies: a mark for each put at the time of its sending, on a logarithmic scale.

function latencyLane() {
  const height = 110, floor = height - 5;
  const puts = proof.latencies.map(([at, took, isAcked]) => ({ at, took, isAcked }));
  const decades = Math.max(2, Math.ceil(Math.log10(greatest(puts.map(put => put.took)))));
  const y = took => Math.round(floor - Math.log10(Math.max(1, took)) / decades * (floor - 7));
  const levels = Array.from({ length: decades + 1 }, (_, power) => 10 ** power);
  return {
    name: 'all puts', height, stops: puts.map(put => put.at), stride: BAR, scale: timeScale(levels, y),
    draw(pen) {
      pen.path('grid', levels.map(ms => `M0,${y(ms) + .5}H${view.width}`).join(''));
      for (const [isAcked, kind, sign] of [[true, 'dot', 'h0'], [false, 'sign', OUTCOMES[1].sign]]) {
        const shown = puts.filter(put => put.isAcked === isAcked && during(put.at, 1)(view));
        pen.path(kind, [...new Set(shown.map(put => `M${Math.round(view.x(put.at))},${y(put.took)}${sign}`))].join(''));
      }
    },
    tell(time) {
      const near = puts.filter(put => Math.abs(put.at - time) <= BAR * view.pixel);
      return near.sort((one, other) => other.took - one.took).slice(0, 1).map(({ took, isAcked }) =>
        `The slowest put that was sent here ${isAcked ? 'is acked' : 'ends without an ack'} after ${duration(took)}.`);
    },
  };
}

