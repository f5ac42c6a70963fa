// Gives the view of logs histories that a real cluster produces only by chance. Returns the cases that it tells wrongly.
(async () => {
  const { History } = await import(`${location.origin}/console/logs/history.js`);
  const { Family } = await import(`${location.origin}/console/logs/family.js`);
  const { candidacies } = await import(`${location.origin}/console/logs/elections.js`);
  const { columns, letterOf } = await import(`${location.origin}/console/logs/replica.js`);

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
    samples.forEach((logs, seen) => {
      const replicas = logs.map((one, at) => ({ node: 'ab'[at], log: one, seen, absent: null }));
      history.add([{ id: 0, state: 'open', hasKey: true, replicas }], seen);
    });
    return history.frames.flatMap(({ events }) => events.map(({ text }) => text)).join(' ');
  }

  const weak = { durability: 'leader-memory' };
  const put = (outcome, entry) => ({ puts: [{ id: 7, number: 1, outcome, entry }] });
  const early = put('acknowledged', { index: 2, term: 1, author: '1' });
  const vote = (decision) => ({ ballots: [{ term: 2, candidate: 'b', decision, candidate_last: { index: 1, term: 1 }, own_last: { index: 2, term: 1 }, comparison: 1 }] });
  const compared = 'The log of a ended at entry 2 of term 1, ahead of b.';

  /** @type {(...maps: [number, ?string][]) => string} Each map has its age, and the incarnation of the stream. */
  function stateAfter(...maps) {
    const family = new Family(0);
    const shards = [{ id: 0, state: 'open', parents: [], first: '0', last: '9' }];
    for (const [applied, incarnation] of maps) family.learn({ applied, stream: incarnation && { incarnation, shards } }, [0]);
    return family.shown()[0].state;
  }

  /** @type {(isInvited: boolean) => string | undefined} At whose request b has stood, whom a has asked to. */
  function inviter(isInvited) {
    const stood = { voter: 'b', term: 2, candidate: 'b', decision: 'stood', is_invited: isInvited, candidate_last: { index: 1, term: 1 } };
    return candidacies([stood, { voter: 'a', term: 2, candidate: 'b', decision: 'handed_over' }], [])[0].invitedBy;
  }

  return [
    [inviter(true), 'a'],
    [inviter(false), undefined],
    [told([log('1|111')], [log('12|')]), 'a discarded entries 2 to 4; none was acknowledged.'],
    [told([log('1|1', { ...weak, acknowledged_early: [2] })], [log('12|')]), 'a discarded entry 2; the records of entry 2 were acknowledged and are lost.'],
    [told([log('1|1', weak)], [log('12|')]), 'a discarded entry 2; the page saw no acknowledgment, but leader-memory allows one.'],
    [told([log('1|1', early), log('1|1')], [log('1|'), log('1|1')]), 'a no longer has entry 2, but another node does.'],
    // An uncommitted entry of a later term decides nothing.
    [told([log('1|1', early), log('1|')], [log('1|1', early), log('1|2')]), ''],
    // Entries that have expired were not discarded.
    [told([log('1|11')], [log('1111|', { first: 4 })]), ''],
    [told([log('1|', put('waiting', null))], [log('1|')]), 'The outcome of put A is unknown: a did not report it.'],
    [String(columns([{ log: log('1|11') }, { log: log('122222222|') }], 4)), '2,3,8,9'],
    [String(columns([{ log: log('122222222|') }], 4, 0, [3])), '3,7,8,9'],
    [String([1, 26, 27, 702, 703].map((number) => letterOf({ number }))), 'A,Z,AA,ZZ,AAA'],
    // A node whose account is older may have committed what another loses in a crash.
    [told([log('1|1'), log('1|')], [log('1|'), log('1|')]), 'a no longer has entry 2.'],
    // A reason is never guessed.
    [told([log('1|')], [log('1|', vote('log_behind'))]), `For term 2, a refused b, whose log is behind its own. ${compared}`],
    [told([log('1|')], [log('1|', vote('refused'))]), `For term 2, a refused b, and reported no reason. ${compared}`],
    [told([log('1|', { leads: true, has_lease: true })], [log('1|')]), 'a no longer leads.'],
    // A node that has yet to learn of a stream does not make it a deleted one, but a namesake does.
    [stateAfter([4, null], [5, '1'], [4, null]), 'open'],
    [stateAfter([5, '1'], [9, '2'], [5, '1']), 'deleted'],
  ].filter(([actual, expected]) => actual !== expected);
})();
