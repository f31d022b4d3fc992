import { expect } from 'chai';
import { MiB } from '../../../src/runtime/bytes.js';
import { defaultLimits } from '../../../src/config/limits.js';
import type { ClusterTopology } from '../../../src/resp/cluster/cluster-topology.js';
import { findCommand } from '../../../src/resp/commands/command-table.js';
import {
  choosePath,
  type Path,
  type PathContext,
} from '../../../src/resp/execution/choose-path.js';
import { slotOf, type Slot } from '../../../src/slots/slot.js';

/** The plain port of a node that leads the only shard. */
const leader: PathContext = {
  plainOrder: 'connection',
  notifier: { isEnabled: false },
  client: {
    database: 0,
    tracking: { settings: undefined },
    staleLevel: undefined,
    transaction: { watchedCount: 0 },
  },
  store: { limits: defaultLimits, slotOf, leads: () => true },
};
const follower = { ...leader, store: { ...leader.store, leads: () => false } };
const clusterPort = { ...leader, cluster: {} as ClusterTopology };
const findPinnedSlot = (key: Uint8Array): Slot =>
  String(key).endsWith('pinned') ? (20_000 as Slot) : slotOf(key);

const situations = {
  'at the leader': leader,
  'at a follower': follower,
  'on the cluster port': clusterPort,
  'with a pin': { ...clusterPort, store: { ...leader.store, slotOf: findPinnedSlot } },
  'with order by slot': { ...leader, plainOrder: 'slot' },
  'in database 1': { ...leader, client: { ...leader.client, database: 1 } },
  'for a client that caches': {
    ...leader,
    client: { ...leader.client, tracking: { settings: {} } },
  },
  'with notifications': { ...leader, notifier: { isEnabled: true } },
} satisfies Record<string, PathContext>;

/** A semicolon separates the commands of a batch. */
const table: Record<keyof typeof situations, Partial<Record<Path['kind'], readonly string[]>>> = {
  'at the leader': {
    local: ['PING', 'SCAN 0'],
    blocking: ['BLPOP a 0', 'XREAD BLOCK 0 STREAMS a 0'],
    pointRead: ['GET a'],
    logWrite: ['SET a 1', 'SET a 1 EX 9', 'SETEX a 9 1', 'MSET a 1', 'INCR a', 'DECRBY a 2'],
    snapshotRead: ['MGET a b', 'GET a; MGET b c'],
    onePhase: ['MSET a 1 b 2', 'MSET a 1 a 2', 'SET a 1; INCR b', 'INCR a; INCR a'],
    job: [
      'HSET a f 1',
      'XREAD STREAMS a 0',
      'DEL a b',
      'SET a 1 NX',
      'SET a 1 EX 0',
      'INCRBY a x',
      'MGET a',
      'GET {t}a; GET {t}b',
      'GET a; SET b 1',
      'SET a 1; INCR a',
      'INCR a; DECR a',
      'MSET a 1 b',
      'GET <empty>',
      'MGET a <empty>',
      'MSET a 1 <empty> 2',
      'MGET <many>',
      'MSET <many>',
      'MSET a <large> b 1',
    ],
  },
  'at a follower': {
    logWrite: ['SET a 1', 'SET a 1 EX 9'],
    snapshotRead: ['MGET a b'],
    job: ['MSET a 1 b 2', 'SET a 1; SET b 2'],
  },
  'on the cluster port': {
    pointRead: ['GET a'],
    logWrite: ['SET a 1'],
    job: ['MGET {t}a {t}b', 'MSET {t}a 1 {t}b 2', 'SET a 1; SET a 2'],
  },
  'with a pin': { oneByOne: ['GET {t}a; GET {t}pinned'], job: ['MGET {t}a {t}pinned'] },
  'with order by slot': {
    split: ['MGET a b', 'MSET a 1 b 2', 'DEL a b'],
    job: ['MGET {t}a {t}b', 'MSET a 1 b', 'RENAME a b'],
  },
  'in database 1': { pointRead: ['GET a'], onePhase: ['MSET a 1 b 2'], job: ['MGET a b'] },
  'for a client that caches': { logWrite: ['SET a 1'], job: ['MSET a 1 b 2'] },
  'with notifications': { onePhase: ['MSET a 1 b 2'], job: ['MSET a 1 a 2'] },
};

const placeholders: Readonly<Record<string, readonly string[]>> = {
  '<empty>': [''],
  '<large>': ['x'.repeat(MiB)],
  '<many>': Array.from({ length: 2002 }, (_, n) => `k${n}`),
};

function choose(batch: string, context: PathContext): Path['kind'] {
  const commands = batch.split('; ').map((line) => {
    const words = line.split(' ').flatMap((word) => placeholders[word] ?? [word]);
    const argv = words.map((word) => Buffer.from(word));
    return { command: findCommand(argv[0]) ?? expect.fail(`no command ${line}`), argv };
  });
  return choosePath(commands, context).kind;
}

describe('the path of a Redis command', () => {
  for (const name of Object.keys(situations) as (keyof typeof situations)[])
    it(`follows the table ${name}`, () => {
      for (const [kind, batches] of Object.entries(table[name]))
        for (const batch of batches) expect(choose(batch, situations[name]), batch).to.equal(kind);
    });
});
