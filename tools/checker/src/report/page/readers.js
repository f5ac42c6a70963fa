// The lanes of the readers: how many acked records each has yet to read. Each lane has a scale of its own.

function readerLane(reader) {
  const { name, points, ended } = reader, height = 24, floor = height - 2;
  const most = greatest(points.map(([, , behind]) => behind));
  const [, all] = points.at(-1);
  const y = behind => floor - behind / (most || 1) * (floor - 3);
  return {
    kind: 'reader', name, height, stops: [...points.map(([at]) => at), reader.to], stride: 8,
    draw(pen) {
      if (!view.shows(reader)) return;
      const outline = points.map(([at, , behind]) => `H${view.x(at).toFixed(1)}V${y(behind).toFixed(1)}`);
      pen.path('behind', `M${view.x(reader.from)},${floor}${outline.join('')}H${view.x(reader.to)}V${floor}`);
      if (ended) pen.path('sign', `M${view.x(reader.to) - 1},${floor + 1}v-9`);
      pen.before(`reads ${counted(all, 'record')}`, reader.from, 16, 34);
    },
    tell(time) {
      if (time < reader.from) return [`Reader ${name} has not begun.`];
      if (time >= reader.to) return [`Reader ${name} ${ended ? 'has ended' : 'records no more'}, after ${counted(all, 'record')}.`];
      const [, read, behind] = points.findLast(([at]) => at <= time);
      return [`Reader ${name} has read ${counted(read, 'record')}, and is ${digits(behind)} behind the acks; ${digits(most)} at its worst.`];
    },
  };
}

