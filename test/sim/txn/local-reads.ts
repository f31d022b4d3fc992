/**
 * Runs scripts whose undeclared keys are read from local replicas, makes those replicas lag, and counts
 * the situations that the reads meet. The clients declare only keys of their own, so nothing but the
 * confirmation keeps their coordinators from acting on outdated values.
 */
import type { GroupId } from '../../../raft/index.js';
import { ShardMachine } from '../../../src/shard/apply/shard-machine.js';
import { mapAwaitable } from '../../../src/runtime/awaitable.js';
import type { ReplicaView } from '../../../src/shard/transactions/calls.js';
import { slotCount, slotOf } from '../../../src/slots/slot.js';
import type { RedisValue } from '../../support/redis-client.js';
import { Coverage } from '../coverage.js';
import type { SimNode } from '../node/sim-node.js';
import type { SimRandom } from '../random.js';
import { ListClient } from './list-client.js';
import { isOutcomeUnknown, toText } from './txn-calls.js';
import type { TxnWorld } from './txn-world.js';

export const localReadsCovered = [
  'key read from a follower',
  'elements read from a follower',
  'outdated key read',
  'replica too far behind',
  'read refused because of a snapshot install',
  'read refused because of a lock',
  'expired key read',
  'expired field read',
  'script persisted a value',
  'script found a value expired',
  'script transferred',
] as const;

/**
 * Moves 1 between two of the hashes in ARGV, and fails unless their balances add up to 0. The padding
 * gives each field a record of its own.
 */
const transferScript = `local total = 0
for _, key in ipairs(ARGV) do total = total + (redis.call('hget', key, 'balance') or 0) end
if total ~= 0 then error('the total is ' .. total) end
redis.call('hsetnx', ARGV[1], 'padding', string.rep('x', 2100))
redis.call('hincrby', ARGV[1], 'balance', -1)
return redis.call('hincrby', ARGV[2], 'balance', 1)`;
const commandScript = 'return redis.call(unpack(ARGV))';

interface Client {
  readonly lists: ListClient;
  /** One key on each of the initial shards. */
  readonly declared: readonly string[];
}

export class LocalReadsWorkload {
  readonly coverage = new Coverage(localReadsCovered);
  readonly clients: readonly Client[];
  private readonly world: TxnWorld;
  private readonly random: SimRandom;
  /** The virtual time by which a key, or the only field of a hash, has expired unless it was persisted. */
  private readonly expiries = new Map<string, { atMs: number; kind: 'key' | 'field' }>();

  constructor(world: TxnWorld, places: readonly number[], random: SimRandom) {
    const { shards } = world.sim.plan;
    this.world = world;
    this.random = random;
    this.clients = places.map((place) => ({
      lists: new ListClient(world, place, random.split()),
      declared: Array.from({ length: shards }, (_, n) =>
        findKeyInShare(`own${place}-`, (place + n) % shards, shards),
      ),
    }));
  }

  async operate(client: Client): Promise<void> {
    const choice = this.random.integer(0, 3);
    if (choice === 0) return client.lists.runScript(client.declared);
    await (choice === 1 ? this.transfer(client) : this.persist(client, choice === 2)).catch(
      isOutcomeUnknown,
    );
  }

  /** Follows a process that has not applied anything yet. */
  follow({ port, life }: SimNode): void {
    if (port === undefined || life === undefined) return;
    const { random, coverage, world } = this;
    const { transactionLink: link, shards } = port.components;
    shards.onShardOpened((replica) => {
      const [machine, group] = [getMachine(replica), replica.group];
      const apply = machine.apply.bind(machine);
      machine.apply = async (...args) => {
        if (world.sim.isStormy && !group.isLeader && random.chance(0.04))
          await new Promise<void>((resolve) => life.after(random.between(20, 150), resolve));
        return apply(...args);
      };
    });
    const openView = link.openView.bind(link);
    const earlierViews = new Map<GroupId, ReplicaView[]>();
    link.openView = async (shard) => {
      const earlier = earlierViews.get(shard) ?? [];
      // An old view has no recent read index, and stands for a round that has been running for long.
      if (earlier.length > 0 && random.chance(0.3)) return random.pick(earlier);
      const view = await openView(shard);
      const replica = shards.get(shard);
      if (replica === undefined || replica.group.isLeader) return view;
      if (view === undefined) return void coverage.count('replica too far behind');
      const observed = this.observe(view, shard, getMachine(replica));
      earlierViews.set(shard, [...earlier.slice(-20), observed]);
      return observed;
    };
  }

  private observe(view: ReplicaView, shard: GroupId, machine: ShardMachine): ReplicaView {
    const { coverage } = this;
    const { nodes, timeline } = this.world.sim;
    const { loadCount } = machine;
    return {
      readKeys: (keys) =>
        mapAwaitable(view.readKeys(keys), (results) => {
          for (const [n, key] of keys.entries()) {
            const [found, slot] = [results[n], machine.findSlot(key)];
            if (found === undefined) {
              if (machine.loadCount !== loadCount)
                coverage.count('read refused because of a snapshot install');
              else if (machine.locks.has(slot)) coverage.count('read refused because of a lock');
              continue;
            }
            coverage.count('key read from a follower');
            const replicas = nodes.flatMap(({ port }) => port?.components.shards.get(shard) ?? []);
            if (replicas.some((each) => each.machine.slotState(slot).change > found.slot.change))
              coverage.count('outdated key read');
            const expiry = found.record && this.expiries.get(toText(key));
            if (expiry && expiry.atMs < timeline.now) coverage.count(`expired ${expiry.kind} read`);
          }
          return results;
        }),
      answer: (queries) =>
        mapAwaitable(view.answer(queries), (answers) => {
          if (answers !== undefined) coverage.count('elements read from a follower');
          return answers;
        }),
    };
  }

  private async transfer(client: Client): Promise<void> {
    const keys = this.random.shuffled(this.world.sim.plan.tags).map((tag) => `{${tag}}ledger`);
    await this.evaluate(client, transferScript, keys);
    this.coverage.count('script transferred');
  }

  /** Lets a script persist a key or field as it expires. Concurrent and later reads must agree with its reply. */
  private async persist(client: Client, isField: boolean): Promise<void> {
    const { random, world } = this;
    const { calls } = client.lists;
    const key = `{${random.pick(world.sim.plan.tags)}}short${world.nextNumber()}`;
    const ttlMs = random.integer(2, 60);
    const field = ['FIELDS', '1', 'f'];
    const create = isField
      ? [
          ['HSET', key, 'f', 'v'],
          ['HPEXPIRE', key, String(ttlMs), ...field],
        ]
      : [['SET', key, 'v', 'PX', String(ttlMs)]];
    await calls.multi(key, create);
    this.expiries.set(key, {
      atMs: world.sim.timeline.now + ttlMs,
      kind: isField ? 'field' : 'key',
    });
    await calls.pause(random.between(0, 30));
    const [reply, during] = await Promise.all([
      this.evaluate(
        client,
        commandScript,
        isField ? ['HPERSIST', key, ...field] : ['PERSIST', key],
      ),
      calls.pause(random.between(0, 40)).then(() => calls.tryMulti([['EXISTS', key]])),
    ]);
    const isPersisted = String(reply) === '1';
    const [deleted] = await calls.multi(key, [['DEL', key]]);
    if (deleted !== Number(isPersisted) || (isPersisted && during?.[0] === 0))
      throw new Error(
        `${key}: the script, EXISTS and DEL gave ${JSON.stringify([reply, during, deleted])}`,
      );
    this.coverage.count(isPersisted ? 'script persisted a value' : 'script found a value expired');
  }

  private async evaluate(
    { lists, declared }: Client,
    script: string,
    args: readonly string[],
  ): Promise<RedisValue | undefined> {
    const source = script + this.world.scriptSuffix;
    const command = ['EVAL', source, String(declared.length), ...declared, ...args];
    return (await lists.calls.multi(declared[0] ?? '', [command]))[0];
  }
}

/** A node declares only a part of its replicas' state machines. */
function getMachine({ machine }: { readonly machine: object }): ShardMachine {
  if (machine instanceof ShardMachine) return machine;
  throw new TypeError('the replica has no ShardMachine');
}

/** Returns a key whose slot lies in that one of `count` equal shares of all slots. */
function findKeyInShare(prefix: string, share: number, count: number): string {
  for (let n = 0; ; n++)
    if (Math.floor((slotOf(Buffer.from(prefix + n)) * count) / slotCount) === share)
      return prefix + n;
}
