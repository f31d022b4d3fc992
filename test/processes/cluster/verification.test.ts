import { expect } from 'chai';
import { randomBytes } from 'node:crypto';
import { existsSync, renameSync } from 'node:fs';
import { join } from 'node:path';
import {
  ReadLevel,
  type CheckFinding,
  type GetReply,
  type VerificationStatus,
} from '../../../proto/messages.js';
import { groupId, replicaId } from '../../../raft/index.js';
import { autopilotModes } from '../../../src/config/autopilot.js';
import { slotOf } from '../../../src/slots/slot.js';
import { rpc } from '../../../src/wire/rpc.js';
import { KeyKind, replicaPrefix, RocksEngine, slotKey } from '../../../storage/index.js';
import { itAtFullSize } from '../../support/cases.js';
import { withLoad, type StepPosition } from '../support/background-load.js';
import { bytes, shareCluster, text, type Fixture } from '../support/fixture.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';

const waitMsMax = 90_000;

/** Names the keys of one shard that a test damages. Only `added` is not meant to exist. */
interface Victims {
  readonly shard: number;
  readonly keys: readonly [added: string, changed: string, removed: string];
}

async function writeVictims({ client }: Fixture, shard: number, prefix = ''): Promise<Victims> {
  const owned = (await client.topology()).slots.filter(({ shardId }) => shardId === shard);
  const findKey = (name: string): string => {
    for (let n = 0; ; n++) {
      const slot = slotOf(bytes(`${name}-${n}`));
      if (owned.some(({ first, last }) => slot >= first && slot <= last)) return `${name}-${n}`;
    }
  };
  const keys = [
    findKey(`${prefix}added`),
    findKey(`${prefix}changed`),
    findKey(`${prefix}removed`),
  ] as const;
  for (const key of keys.slice(1)) await client.put({ key: bytes(key), value: bytes('right') });
  return { shard, keys };
}

/** Stops a node, adds, changes and removes records in its files, and starts it again. */
async function damage(fixture: Fixture, node: number, all: readonly Victims[]): Promise<void> {
  const { cluster } = fixture;
  // The check makes every replica apply the writes of the keys. It fails if another node is damaged.
  await new QuorateCommand(cluster.endpoints).run(['cluster', 'check']);
  const groups = (await cluster.status(node))?.groups ?? [];
  await cluster.terminate(node);
  const directory = join(cluster.node(node).directory, 'state');
  const engine = await RocksEngine.open({ directory, memoryBytesMax: 16 * 2 ** 20 });
  const batch = engine.batch();
  for (const {
    shard,
    keys: [added, changed, removed],
  } of all) {
    const replica = groups.find((group) => group.groupId === shard)?.replicaId ?? 0;
    const prefix = replicaPrefix(groupId(shard), replicaId(replica));
    const locate = (key: string): Uint8Array =>
      slotKey(prefix, { slot: slotOf(bytes(key)), instance: 0 }, KeyKind.value, bytes(key));
    const [stored = expect.fail('the key is not stored')] = await engine.getMany([locate(changed)]);
    const wrong = Buffer.concat([stored.subarray(0, -'right'.length), bytes('wrong')]);
    batch.put(locate(added), wrong);
    batch.put(locate(changed), wrong);
    batch.delete(locate(removed));
  }
  await engine.write(batch, { sync: true });
  await engine.close();
  cluster.startNode(node);
  await cluster.waitUntilReady(waitMsMax);
}

/** Reads the keys at a level that lets the node answer from its own replica. */
async function readAt(
  { cluster, client }: Fixture,
  node: number,
  { keys }: Victims,
): Promise<string> {
  const values: string[] = [];
  for (const key of keys) {
    const request = { key: bytes(key), level: ReadLevel.AT_LEAST };
    const reply = await client.at(cluster.node(node).clientAddress, rpc.get, request, {});
    values.push(reply.found ? String(text(reply.kv?.value)) : 'none');
  }
  return values.join();
}

async function waitForStatus<T>(
  { cluster }: Fixture,
  what: string,
  select: (status: VerificationStatus) => T | false | undefined,
): Promise<T> {
  let selected: T | false | undefined;
  await cluster.waitFor(what, waitMsMax, async () => {
    const status = (await cluster.statuses()).find((each) => each.verification)?.verification;
    selected = status ? select(status) : undefined;
    return Boolean(selected);
  });
  return selected || expect.fail(what);
}

function waitForFinding(
  fixture: Fixture,
  { shard }: Victims,
  state: RegExp,
): Promise<CheckFinding> {
  return waitForStatus(fixture, `a finding ${state} in shard ${shard}`, ({ findings }) =>
    findings.find((each) => each.groupId === shard && state.test(each.state)),
  );
}

/** Runs `work` while a client writes keys, half of which expire. Rejects if one of its requests fails. */
async function underLoad({ client }: Fixture, work: () => Promise<void>): Promise<void> {
  const write = async ({ turn }: StepPosition): Promise<void> => {
    const key = bytes(`load-${turn % 300}`);
    await client.put({ key, value: bytes(`${turn}`), ttlMs: (turn % 2) * 200 });
    if (turn % 2 === 0) expect(text((await client.get({ key })).kv?.value)).to.equal(`${turn}`);
  };
  await withLoad({ perSecond: 30 }, write, async (load) => {
    await work();
    await load.waitForSteps();
  });
}

const configure = ({ client }: Fixture, name: string, value: number): Promise<unknown> =>
  client.changeCluster({ kind: 'setSetting', name, value });

describe('the scheduled verification of replicas', function () {
  this.timeout(300_000);
  const withSharedCluster = shareCluster({ nodes: 3, shards: 3, flags: { 'log-kept-mib': '1' } });

  it('names the damaged keys of a leader and of a follower, and repairs both under load', () =>
    withSharedCluster(async (fixture) => {
      const { cluster, client } = fixture;
      await configure(fixture, 'autopilot', autopilotModes.indexOf('on'));
      await client.changeCluster({ kind: 'setLeader', shard: 1, node: 3 });
      await client.changeCluster({ kind: 'setLeader', shard: 2, node: 1 });
      // This much data makes the scans run in worker threads.
      for (let n = 0; n < 60; n++)
        await client.put({ key: bytes(`large-${n}`), value: Buffer.alloc(50_000, n) });
      const all = [await writeVictims(fixture, 1), await writeVictims(fixture, 2)];
      await damage(fixture, 3, all);
      await cluster.waitFor(
        'node 3 leads shard 1',
        waitMsMax,
        async () => (await cluster.leader(1)) === 3,
      );
      for (const victims of all)
        expect(await readAt(fixture, 3, victims)).to.equal('wrong,wrong,none');
      const quorate = new QuorateCommand(cluster.endpoints);
      await quorate.expect(
        'cluster check',
        3,
        /shard 1: slots .*; keys "added-\d+", "changed-\d+" and "removed-\d+"/,
      );
      const backups = join(fixture.directory, 'backups');
      const backUp = argv`backup create ${backups} --since latest`;
      const printChanged = argv`backup cat ${backups} --prefix changed-`;
      await configure(fixture, 'autopilot', autopilotModes.indexOf('off'));
      // The first attempt meets the damaged leader, and the check that it requests replaces that.
      const { err } = await quorate.run(backUp);
      expect(err).to.match(/do not match their checksum: a check has been requested; retrying/);
      await quorate.expect(printChanged, 0, /^(.*"right".*\n){2}/);
      await configure(fixture, 'autopilot', autopilotModes.indexOf('on'));
      await configure(fixture, 'checkEveryMs', 500);
      await underLoad(fixture, async () => {
        for (const victims of all) {
          const finding = await waitForFinding(fixture, victims, /./);
          expect(await readAt(fixture, 3, victims)).to.equal('none,right,right');
          expect(finding.keys.map(text)).to.deep.equal(victims.keys);
          expect(finding.damagedNodes).to.deep.equal([3]);
          await waitForFinding(fixture, victims, /resolved/);
          expect(await readAt(fixture, 3, victims)).to.equal('none,right,right');
        }
      });
      expect(existsSync(join(cluster.node(3).directory, 'diagnosis-1.json'))).to.equal(true);
      await quorate.expect('cluster check', 0, /^ok: 3 shards, 9 replicas/);
      await quorate.expect('cluster status', 0, /shard 2: was repaired on node 3; slots/);
    }));

  itAtFullSize(
    'repairs nothing if two of three replicas have the same damage, until an operator names the intact one',
    () =>
      withSharedCluster(async (fixture) => {
        await configure(fixture, 'checkEveryMs', 0);
        const victims = await writeVictims(fixture, 3);
        for (const node of [1, 3]) await damage(fixture, node, [victims]);
        await configure(fixture, 'checkEveryMs', 500);
        const finding = await waitForFinding(fixture, victims, /./);
        expect(finding).to.deep.include({
          state: 'noMajority',
          damagedNodes: [1, 3],
          intactNodes: [2],
        });
        for (const node of [1, 2, 3])
          expect(await readAt(fixture, node, victims)).to.equal('none,right,right');
        const quorate = new QuorateCommand(fixture.cluster.endpoints);
        await quorate.expect(
          'cluster status',
          3,
          /matches its checksums on node 2\. Run `quorate shard repair 3 --from 2`/,
        );
        await quorate.expect('shard repair 3', 3, /Nothing is repaired/);
        await quorate.expect('shard repair 3 --release 1', 0, /serves again, unrepaired/);
        await underLoad(fixture, async () => {
          await quorate.expect(
            'shard repair 3 --from 2',
            0,
            /was repaired on nodes 1 and 3[^]*equal and intact/,
          );
        });
        await quorate.expect('cluster check', 0, /^ok: 3 shards, 9 replicas/);
      }),
  );

  itAtFullSize(
    'D750 D752: loses no key of a slot that migrates away from a damaged leader or follower',
    () =>
      withSharedCluster(async (fixture) => {
        const { cluster, client } = fixture;
        const quorate = new QuorateCommand(cluster.endpoints);
        await configure(fixture, 'autopilot', autopilotModes.indexOf('off'));
        await configure(fixture, 'checkEveryMs', 0);
        for (const shard of [1, 2])
          await client.changeCluster({ kind: 'setLeader', shard, node: shard });
        const [onLeader, onFollower] = [
          await writeVictims(fixture, 1, 'a'),
          await writeVictims(fixture, 2, 'b'),
        ];
        await damage(fixture, 1, [onLeader, onFollower]);
        await cluster.waitFor(
          'node 1 leads only shard 1',
          waitMsMax,
          async () => (await cluster.leader(1)) === 1 && (await cluster.leader(2)) === 2,
        );
        // An overwrite leaves the right record on all replicas, and a wrong checksum on the damaged one.
        const keys = [onLeader.keys[1], onFollower.keys[1]];
        for (const key of keys) await client.put({ key: bytes(key), value: bytes('later') });
        const [first, second] = keys.map(
          (key) => `migration start --slots ${slotOf(bytes(key))} --to 3 --wait`,
        );
        await quorate.expect(
          first ?? '',
          3,
          /differs from the original, so a replica of shard 1 or 3 may be damaged/,
        );
        await quorate.expect(second ?? '', 0, /./);
        for (const victims of [onLeader, onFollower]) {
          const finding = await waitForFinding(fixture, victims, /awaitsOperator|repeated/);
          expect(finding.damagedNodes).to.deep.equal([1]);
          await quorate.expect(`shard repair ${victims.shard}`, 0, /equal and intact/);
        }
        await quorate.expect(first ?? '', 0, /./);
        for (const key of keys)
          expect(text((await client.get({ key: bytes(key) })).kv?.value)).to.equal('later');
        await quorate.expect('cluster check', 0, /^ok: 3 shards, 9 replicas/);
      }),
  );

  itAtFullSize('finds no difference while keys expire, slots migrate and a key is pinned', () =>
    withSharedCluster(async (fixture) => {
      await configure(fixture, 'checkEveryMs', 1);
      const before = await waitForStatus(fixture, 'a status', (status) => status);
      const quorate = new QuorateCommand(fixture.cluster.endpoints);
      await underLoad(fixture, async () => {
        await quorate.expect('slot pin load-2 --shard 3 --wait', 0, /ok/);
        await quorate.expect('shard split 1 --wait', 0, /./);
      });
      const after = await waitForStatus(
        fixture,
        'more checks',
        (status) => status.checks >= before.checks + 10 && status.uncheckedGroups === 0 && status,
      );
      expect(after.differences).to.equal(before.differences);
    }),
  );

  it('D744: rebuilds a node whose operator renames only `state`', () =>
    withSharedCluster(async (fixture) => {
      const { cluster, client } = fixture;
      await configure(fixture, 'checkEveryMs', 0);
      // These writes compact the log of one shard. The metadata group still has its whole log.
      const [key, value] = [bytes('{bad}0'), randomBytes(200_000)];
      await client.put({ key, value });
      for (let n = 1; n < 15; n++)
        await client.put({ key: bytes(`{bad}${n}`), value: randomBytes(200_000) });
      const quorate = new QuorateCommand(cluster.endpoints);
      await quorate.json('cluster check');
      const listReplicas = async (): Promise<readonly string[] | undefined> =>
        (await cluster.status(2))?.groups.map((each) => `${each.groupId}/${each.replicaId}`).sort();
      const replicas = await listReplicas();
      const groups = (await cluster.status(2))?.groups ?? [];
      expect(groups.some(({ firstIndex }) => firstIndex > 1)).to.equal(true);
      await cluster.terminate(2);
      const state = join(cluster.node(2).directory, 'state');
      const read = (): Promise<GetReply> =>
        client.at(cluster.node(2).clientAddress, rpc.get, { key, level: ReadLevel.AT_LEAST }, {});
      renameSync(state, `${state}.damaged`);
      cluster.startNode(2);
      await cluster.waitUntilReady(waitMsMax);
      await cluster.waitFor('the cluster is healthy', waitMsMax, async () => {
        return (await quorate.run(['cluster', 'status'])).code === 0;
      });
      await quorate.expect('cluster check', 0, /^ok: /);
      expect(value.equals((await read()).kv?.value ?? bytes(''))).to.equal(true);
      expect(await listReplicas(), 'the node has kept its replicas').to.eql(replicas);
    }));

  itAtFullSize(
    'D759 D760: copies damage that every replica has with a warning, and accepts it for an operator',
    () =>
      withSharedCluster(async (fixture) => {
        const { cluster, client } = fixture;
        const quorate = new QuorateCommand(cluster.endpoints);
        await configure(fixture, 'checkEveryMs', 0);
        const victims = await writeVictims(fixture, 2, 'all');
        for (const node of cluster.ids) await damage(fixture, node, [victims]);
        await quorate.expect(
          'cluster check',
          3,
          /shard 2 on node 1 is DAMAGED[^]*\nDAMAGED: shard 2/,
        );
        const backups = join(fixture.directory, 'damaged-backups');
        const { code, err } = await quorate.run(argv`backup create ${backups}`);
        expect([code, /shard 2 has no intact replica/.test(err)], err).to.eql([3, true]);
        expect((await quorate.run(argv`backup list ${backups}`)).err).to.contain(
          'all backups are damaged',
        );
        expect((await quorate.run(argv`backup verify ${backups}`)).code).to.equal(3);
        await quorate.expect(
          'cluster status',
          3,
          /accept the data as it is with `quorate shard repair 2 --from NODE`/,
        );
        const accepted = await quorate.run(argv`shard repair 2 --from 3`);
        expect(accepted.err).to.contain('accepting the records of node 3 as they are');
        expect([accepted.code, /equal and intact/.test(accepted.out)]).to.eql([0, true]);
        await quorate.expect('cluster check', 0, /^ok: /);
        await quorate.expect('cluster status', 0, /./);
        const moved = `migration start --slots ${slotOf(bytes(victims.keys[1]))} --to 3 --wait`;
        await quorate.expect(moved, 0, /./);
        expect(text((await client.get({ key: bytes(victims.keys[1]) })).kv?.value)).to.equal(
          'wrong',
        );
      }),
  );
});
