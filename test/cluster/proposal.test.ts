import { expect } from 'chai';
import { prepareProposal, type Proposal } from '../../src/cluster/proposal.js';
import { KvError } from '../../src/runtime/errors.js';
import type { Difference } from '../../src/meta/commands/check-schema.js';
import type { MetaCommand } from '../../src/meta/commands/schema.js';
import { emptyTopology, type Topology } from '../../src/meta/topology/topology.js';
import {
  after,
  apply,
  clusterOf,
  firstNode,
  firstNodes,
  initOf,
  joinOf,
  reasonOf,
} from '../meta/clusters.js';

type Levels = Readonly<Record<number, number>>;

/** Cluster levels by node. Missing nodes are not connected. */
function proposed(
  command: MetaCommand,
  topology: Topology,
  levels: Levels,
  ifVersion = 0,
): Proposal {
  const sight = { topology, getNodeLevel: (node: number) => levels[node], hasTls: false };
  return prepareProposal({ command, ifVersion }, sight);
}

function refusal(...given: Parameters<typeof proposed>): KvError {
  try {
    proposed(...given);
  } catch (error) {
    if (error instanceof KvError) return error;
    throw error;
  }
  throw new Error('it would be proposed');
}

describe('D16: checks by the metadata leader before it proposes a command', () => {
  const cluster = clusterOf(3, { level: 8 });
  const setLevel = { kind: 'setLevel', level: 9 } as const;

  it("raises the cluster's feature level only if every node supports it, and only if the topology has not changed since the check", () => {
    const { version } = cluster;
    const all = { 1: 9, 2: 9, 3: 9 };
    expect(proposed(setLevel, cluster, all)).to.deep.equal({
      command: setLevel,
      ifVersion: version,
    });
    expect(proposed(setLevel, cluster, all, 9).ifVersion).to.equal(9);
    const removed = after(cluster, { kind: 'removeNode', node: 3, force: true, nowMs: 1 });
    expect(proposed(setLevel, removed, { 1: 9, 2: 10 }).command).to.equal(setLevel);
  });

  it('names the upgrade for a command of level 9', () => {
    const close = { kind: 'closeCluster', standby: 'standby/1', nowMs: 1 } as const;
    const { code, message } = refusal(close, cluster, { 1: 9, 2: 9, 3: 9 });
    expect(code).to.equal('KV_UNIMPLEMENTED');
    expect(message).to.contain('needs cluster level 9').and.contain('quorate cluster upgrade');
    expect(proposed(close, after(cluster, setLevel), {}).command).to.equal(close);
  });

  it('accepts permission commands only with TLS, unless the cluster has a single node', () => {
    const enable = { kind: 'enableRights', enabled: true } as const;
    const ready = after(cluster, setLevel);
    expect(refusal(enable, ready, {}).message).to.contain('start each node with --tls');
    const sight = { topology: ready, getNodeLevel: () => 9, hasTls: true };
    expect(prepareProposal({ command: enable, ifVersion: 0 }, sight).command).to.equal(enable);
    const off = { ...enable, enabled: false };
    expect(proposed(off, ready, {}).command).to.equal(off);
    const alone = after(clusterOf(1), setLevel);
    expect(proposed(enable, alone, {}).command).to.equal(enable);
  });

  it('rejects a feature level that some nodes do not support, and lists those nodes', () => {
    const old = refusal(setLevel, cluster, { 1: 9, 2: 8 });
    expect(old.code).to.equal('KV_INVALID');
    expect(old.message)
      .to.contain('node 2 runs a binary that supports level 8: install a newer one')
      .and.to.contain('node 3 is not connected: start it, or remove it');
    const silent = refusal(setLevel, cluster, { 1: 9, 2: 9 });
    expect(silent.code, 'it may connect in a moment').to.equal('KV_UNAVAILABLE');
    expect(silent.message).to.contain('node 3 is not connected').and.not.contain('node 2');
  });

  it('rejects an address that other nodes cannot connect to', () => {
    const bad = ['0.0.0.0:7400', '0:7400', '[::]:7400', 'node-1:0'];
    for (const clientAddress of bad) {
      const node = firstNode(1, { clientAddress });
      for (const command of [initOf([node]), joinOf(9, { clientAddress })]) {
        const { code, message } = refusal(command, emptyTopology, { 1: 9 });
        expect(code).to.equal('KV_INVALID');
        expect(message)
          .to.contain(`other nodes cannot connect to ${clientAddress}`)
          .and.contain('--listen-host');
      }
    }
    const reachable = joinOf(9, { clientAddress: '10.0.0.0:7400', peerAddress: '[::1]:7401' });
    expect(proposed(reachable, cluster, {}).command).to.equal(reachable);
  });

  it('accepts a node address change', () => {
    const { directoryId } = firstNode(2);
    const addresses = { peerAddress: 'b:1', clientAddress: 'b:2' };
    const move = { kind: 'moveNode', directoryId, ...addresses } as const;
    expect(proposed(move, cluster, {}).command).to.equal(move);
    expect(after(cluster, move).nodes[1]).to.deep.include({ id: 2, ...addresses });
    const foreign = { ...move, directoryId: firstNode(77).directoryId };
    expect(reasonOf(apply(cluster, foreign).result), 'another cluster').to.equal('unknownNode');
  });

  it('rejects returning a pinned key to its hash slot while the key is migrating between shards', () => {
    const key = Buffer.from('k').toString('base64');
    const pinned = after(
      cluster,
      { kind: 'pinKeys', key, isPrefix: false, shard: 1, nowMs: 1 },
      { kind: 'pinFilled', slot: 16384, nowMs: 2 },
    );
    const [migration] = pinned.migrations;
    expect(migration?.target, 'it begins elsewhere').to.equal(1);
    const unpin = { kind: 'unpinKeys', key, isPrefix: false, nowMs: 3 } as const;
    const { code, message } = refusal(unpin, pinned, {});
    expect(code).to.equal('KV_INVALID');
    expect(message).to.contain("key 'k' is on its way to shard 1 (migration").and.contain('cancel');
    const slots = [{ first: 16384, last: 16384 }];
    const there = after(pinned, {
      kind: 'moveSlots',
      id: migration?.id ?? 0,
      slots,
      keys: 0,
      bytes: 0,
      freezeMs: 0,
      nowMs: 4,
    });
    expect(proposed(unpin, there, {}).ifVersion).to.equal(there.version);
  });

  it('bootstraps a cluster at the highest feature level that all its nodes support', () => {
    const init = initOf(firstNodes(3));
    const levelWith = (levels: Levels): number | undefined => {
      const { command } = proposed(init, emptyTopology, levels);
      return command.kind === 'init' ? command.level : undefined;
    };
    expect(levelWith({ 1: 9, 2: 8, 3: 9 })).to.equal(8);
    expect(levelWith({ 1: 10, 2: 10, 3: 10 }), 'nor more than it knows itself').to.equal(9);
    const { code, message } = refusal(init, emptyTopology, { 1: 9, 2: 9 });
    expect([code, message]).to.deep.equal([
      'KV_UNAVAILABLE',
      'node 3 has not connected yet: start it, then try again',
    ]);
    expect(proposed(init, cluster, {}).command, 'a repetition').to.deep.equal(init);
  });
});

describe('a metadata leader below the serving level', () => {
  const old = clusterOf(3, { level: 7 });
  const raise = { kind: 'setLevel', level: 8 } as const;

  it('D924: proposes nothing but a higher level', () => {
    const commands: readonly MetaCommand[] = [
      joinOf(4),
      { kind: 'createShard', replication: 1 },
      { kind: 'removeNode', node: 3, force: false, nowMs: 1 },
    ];
    for (const command of commands) {
      const { code, outcome, message } = refusal(command, old, { 1: 9, 2: 9, 3: 9 });
      expect([code, outcome]).to.deep.equal(['KV_UNAVAILABLE', 'notApplied']);
      expect(message).to.contain('level 7, and this version serves from level 8');
      expect(proposed(command, after(old, raise), {}).command.kind).to.equal(command.kind);
    }
  });

  it('D925: waits for an absent voter before level 9, but not before level 8', () => {
    const present = { 1: 9, 2: 8 };
    expect(proposed(raise, old, present)).to.deep.equal({ command: raise, ifVersion: old.version });
    for (const topology of [old, after(old, raise)])
      expect(refusal({ ...raise, level: 9 }, topology, { 1: 9, 2: 9 }).message).to.contain(
        'node 3 is not connected',
      );
  });
});

describe('D159: a pin', () => {
  const topology = { ...clusterOf(3), level: 8 };
  const pin = (key: string): MetaCommand => ({
    kind: 'pinKeys',
    key: btoa(key),
    isPrefix: true,
    shard: 1,
    nowMs: 1,
  });

  it('must not divide the queue of a lock in any namespace', () => {
    for (const namespace of ['', 'user:', '{app}/', 'app', 'a\n'])
      expect(refusal(pin(`${namespace}lock/{7}/a`), topology, {}).message).to.contain(
        `pin the prefix ${namespace}lock/{7} instead`,
      );
    expect(refusal(pin('user:lock/{7}/host'), topology, {}).code).to.equal('KV_INVALID');
  });

  it('may hold a whole queue, or keys that only resemble one', () => {
    for (const key of ['user:lock/{7}', 'user:lock/{7}/', 'lock/{7}.lease/a', 'block/{7}/header'])
      expect(proposed(pin(key), topology, {}).command).to.deep.equal(pin(key));
  });
});

describe('the removal of the only intact copy of a shard', () => {
  const commands: readonly MetaCommand[] = [
    { kind: 'removeNode', node: 1, force: true, nowMs: 1 },
    { kind: 'removeReplica', shard: 1, node: 1 },
  ];
  const damage: Difference = {
    state: 'noMajority',
    damagedNodes: [2, 3],
    intactNodes: [1],
    reason: '',
    wasLeader: false,
    slots: [],
    keys: [],
    sinceMs: 1,
  };

  for (const command of commands)
    it(`is refused by ${command.kind} while its node runs`, () => {
      const prepare =
        (difference: Difference, levels: Levels = { 1: 8 }) =>
        () =>
          prepareProposal(
            { command, ifVersion: 0 },
            {
              topology: clusterOf(3, { level: 8 }),
              getNodeLevel: (node) => levels[node],
              hasTls: false,
              checks: new Map([[1, { checkedMs: 1, repairedMs: 0, difference }]]),
            },
          );
      expect(prepare(damage)).to.throw('first run quorate shard repair 1 --from 1');
      expect(prepare(damage, {})).to.not.throw();
      expect(prepare({ ...damage, state: 'resolved' })).to.not.throw();
      expect(prepare({ ...damage, damagedNodes: [3] })).to.not.throw();
      expect(prepare({ ...damage, damagedNodes: [1, 3] })).to.not.throw();
    });
});
