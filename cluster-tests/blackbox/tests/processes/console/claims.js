// What the view of logs says at this moment, as claims that `tristream status` can refute. A sentence of the headline that
// this file does not know is an error.
(() => {
  /** @type {(selector: string) => string[]} */
  const texts = (selector) => [...document.querySelectorAll(selector)].map(({ textContent }) => textContent.trim());
  /** @type {(text: string) => number[]} */
  const numbers = (text) => text.match(/\d+/g).map(Number);

  // A sentence names no shard only while the view still shows the first one alone.
  window.firstShard ??= Number(document.querySelector('#log-indexes .part').dataset.shard);
  /** @type {(text: string) => number} */
  const shardOf = (text) => Number(/^Shard (\d+)/.exec(text)?.[1] ?? window.firstShard);

  /** @type {(text: string) => object[]} */
  function ofHeadline(text) {
    const shard = shardOf(text);
    const [, node, term] = /(\S+) leads in term (\d+)/.exec(text) ?? [];
    const index = Number(/up to (\d+)/.exec(text)?.[1] ?? 0);
    if (node) return [{ shard, leads: node }, { shard, won: { node, term: Number(term) } }, { shard, committed: index }];
    if (/No replica reports|but term \d+ has begun/.test(text)) return [{ shard, leads: null }];
    if (/(is|are) (closed|sealed)/.test(text)) return numbers(text).map((id) => ({ shard: id, ended: null }));
    if (/This stream was deleted/.test(text)) return [{ shard, deleted: null }];
    if (/An election needs|can commit nothing alone/.test(text)) return [];
    throw new Error(`an unknown sentence: ${text}`);
  }

  /** @type {(text: string) => object[]} */
  function ofPast(text) {
    const shard = shardOf(text);
    const winner = /(?<node>\S+) was elected leader of term (?<term>\d+)/.exec(text) ?? /term (?<term>\d+): (?<node>\S+) stood and won/.exec(text);
    if (winner) return [{ shard, won: { node: winner.groups.node, term: Number(winner.groups.term) } }];
    if (/is dormant/.test(text)) return [{ shard, ended: null }];
    if (/has the committed entries/.test(text)) return [{ shard, committed: numbers(text).at(-1) }];
    if (/acknowledged and (is|are) lost|has expired|undefined|NaN/.test(text)) throw new Error(`this cannot happen here: ${text}`);
    const seals = (text.match(/\d+ sealed shard \d+/g) ?? []).map(numbers);
    return seals.flatMap(([index, id]) => [{ shard: id, ended: null }, { shard: id, committed: index }]);
  }

  /** @type {(sentences: string[], read: (text: string) => object[]) => object[]} */
  const claims = (sentences, read) => sentences.flatMap((text) => read(text).map(({ shard, ...fact }) => ({ text, shard, fact })));
  return [...claims(texts('#log-words')[0].split(/(?<=\.) /), ofHeadline), ...claims(texts('#log-events bdi, #log-votes caption'), ofPast)];
})();
