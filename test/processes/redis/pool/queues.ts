/** Pushes and pops through a pool, and checks that each element is popped once, in order. */
import { routes, type Command, type PoolClient } from './connection-pool.js';
import type { History, Operation } from './history.js';

const consumerCount = 3;
/** Each reply ends with the element. In database 0, the three keys lie in different slots. */
const blockingPops: readonly Command[] = [
  ['BLPOP', 'queue', 0],
  ['BLPOP', 'empty', 'queue', 0],
  ['BLMPOP', 0, 1, 'queue', 'LEFT'],
  ['BLMOVE', 'queue', 'taken', 'LEFT', 'RIGHT', 0],
];

export async function checkBlockingPops(
  client: PoolClient,
  history: History,
  count: number,
): Promise<void> {
  const elements = Array.from({ length: count }, (_, n) => String(n));
  const pops: Operation[] = [];
  const consume = async (consumer: PoolClient): Promise<void> => {
    for (;;) {
      const pop = consumer.pick(blockingPops);
      const { result, ...times } = await history.time(() => consumer.send('direct', pop));
      const name = String([result].flat(2).at(-1));
      if (name === 'end') return;
      pops.push({ name, ...times });
    }
  };
  const produce = async (): Promise<void> => {
    for (const element of elements)
      await client.send(client.pick(routes), ['RPUSH', 'queue', element]);
    // Each consumer stops at its first sentinel element.
    for (let n = 0; n < consumerCount; n++) await client.send('direct', ['RPUSH', 'queue', 'end']);
  };
  const consumers = Array.from({ length: consumerCount }, () => client.fork());
  await Promise.all([...consumers.map(consume), produce()]);
  const queue = `the queue of database ${client.database}`;
  const popped = pops.map(({ name }) => name);
  history.checkEachOnce(`${queue} does not give out each element once`, elements, popped);
  const inOrderOfPushes = pops.toSorted((a, b) => Number(a.name) - Number(b.name));
  history.checkRealTimeOrder(`${queue} gives out a later element first`, inOrderOfPushes);
}
