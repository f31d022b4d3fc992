/** Scans through a pool while keys are deleted, and checks that each scan ends and misses no key. */
import { routes, type Command, type PoolClient, type Route } from './connection-pool.js';
import type { History } from './history.js';

/** The keys of a group share a slot, so that one cheap MSET writes them. */
const keysPerGroup = 130;
const keysPerCall = 200;
/** These calls allow for the keys of the other clients, and for short pages at the end of a shard. */
const spareCalls = 10;
/** The script passes its cursor through a Lua number, as scripts that compare it with 0 do. */
const scanScript = "return redis.call('SCAN', tostring(tonumber(ARGV[1])), unpack(ARGV, 2))";

interface Scan {
  readonly name: string;
  /** Each call of the scan takes one of these routes. */
  readonly routes: readonly Route[];
  readonly keys: readonly string[];
  /** All scans of a database add the keys that they delete to this set. */
  readonly deleted: Set<string>;
}

async function readPage(
  client: PoolClient,
  route: Route,
  cursor: string,
): Promise<{ readonly next: string; readonly keys: readonly string[] }> {
  const args = [cursor, 'MATCH', 'item:*', 'COUNT', keysPerCall];
  const command: Command =
    route === 'script'
      ? [client.pick(['EVAL', 'EVAL_RO']), scanScript, 0, ...args]
      : ['SCAN', ...args];
  const reply = await client.send(route === 'script' ? 'direct' : route, command);
  const [next = '', ...keys] = [reply].flat(2).map(String);
  return { next, keys };
}

async function checkScan(client: PoolClient, history: History, scan: Scan): Promise<void> {
  const { name } = scan;
  const callsMax = 2 * Math.ceil(scan.keys.length / keysPerCall) + spareCalls;
  const seen = new Set<string>();
  let cursor = '0';
  for (let call = 0; call < callsMax; call++) {
    const { next, keys } = await readPage(client, client.pick(scan.routes), cursor);
    for (const key of keys) seen.add(key);
    if (next === '0') {
      for (const key of scan.keys)
        if (!seen.has(key) && !scan.deleted.has(key)) history.report(`${name} misses a key`, key);
      return;
    }
    cursor = next;
    // The cursor points at the last key of the page, and the random key may lie on either side of it.
    for (const key of [...keys.slice(-1), client.pick(scan.keys)]) {
      scan.deleted.add(key);
      await client.send('direct', ['DEL', key]);
    }
  }
  history.report(`${name} does not end`, `${seen.size} keys in ${callsMax} calls`);
}

/** Fills the client's database, and runs a scan by each route and one by all routes at the same time. */
export async function checkScans(
  client: PoolClient,
  history: History,
  groupCount: number,
): Promise<void> {
  const groups = Array.from({ length: groupCount }, (_, group) =>
    Array.from({ length: keysPerGroup }, (__, n) => `item:{${group}}:${n}`),
  );
  for (const group of groups)
    await client.send('direct', ['MSET', ...group.flatMap((key) => [key, 1])]);
  const shared = { keys: groups.flat(), deleted: new Set<string>() };
  await Promise.all(
    [...routes.map((route) => [route]), routes].map(async (chosen) => {
      const name = `a scan of database ${client.database} (${chosen.join(', ')})`;
      try {
        await checkScan(client.fork(), history, { ...shared, name, routes: chosen });
      } catch (error) {
        history.report(`${name} fails`, String(error));
      }
    }),
  );
}
