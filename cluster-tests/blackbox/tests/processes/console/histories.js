// Gives the view of logs histories that a real cluster produces only by chance. Returns the cases that it tells wrongly.
(async () => {
  const { History } = await import(`${location.origin}/console/logs/history.js`);
  const { columns } = await import(`${location.origin}/console/logs/replica.js`);

  /**
   * A log in which each digit is the term of an entry, from index 1 on, and `|` is the commit point.
   * @type {(text: string, more?: object) => object}
   */
  function log(text, more) {
    const entries = [...text.replace('|', '')].map((term, at) => ({ index: at + 1, term: Number(term), author: term }));
    const terms = entries.filter(({ term }, at) => entries[at + 1]?.term !== term).map((last) => ({ last }));
    return { first: 1, terms, committed: text.indexOf('|'), acknowledged_early: [], durability: 'quorum-fsync', puts: [], ...more };
  }

  /** @type {(...samples: object[][]) => string} */
  function told(...samples) {
    const history = new History();
    samples.forEach((logs, seen) => history.add(logs.map((one, at) => ({ node: 'ab'[at], log: one, seen, absent: null })), seen));
    return history.frames.flatMap(({ events }) => events.map(({ text }) => text)).join(' ');
  }

  const weak = { durability: 'leader-memory' };
  const put = (outcome, entry) => ({ puts: [{ id: 7, number: 1, outcome, entry }] });
  const early = put('acknowledged', { index: 2, term: 1, author: '1' });
  return [
    [told([log('1|111')], [log('12|')]), 'a discarded entries 2 to 4; none was acknowledged.'],
    [told([log('1|1', { ...weak, acknowledged_early: [2] })], [log('12|')]), 'a discarded entry 2; the records of entry 2 were acknowledged and are lost.'],
    [told([log('1|1', weak)], [log('12|')]), 'a discarded entry 2; the page saw no acknowledgment, but leader-memory allows one.'],
    [told([log('1|1', early), log('1|1')], [log('1|'), log('1|1')]), 'a no longer has entry 2, but another node does.'],
    // An uncommitted entry of a later term decides nothing.
    [told([log('1|1', early), log('1|')], [log('1|1', early), log('1|2')]), ''],
    // Entries that have expired were not discarded.
    [told([log('1|11')], [log('1111|', { first: 4 })]), ''],
    [told([log('1|', put('waiting', null))], [log('1|')]), 'The outcome of put 1 is unknown: a did not report it.'],
    [String(columns([{ log: log('1|11') }, { log: log('122222222|') }], 4)), '2,3,8,9'],
  ].filter(([actual, expected]) => actual !== expected);
})();
