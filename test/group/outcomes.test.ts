import { expect } from 'chai';
import { loadConfig } from '../../src/config/config.js';
import type { ProposeOutcome } from '../../src/group/group.js';
import { buildRaftSettings } from '../../src/node/infrastructure.js';
import { sleep } from '../../src/runtime/waits.js';
import {
  propose,
  quickRaft,
  tickMs,
  withCluster,
  type Cluster,
  type ClusterNode,
} from './cluster.js';
import type { LedgerResult } from './ledger.js';

type Outcome = ProposeOutcome<LedgerResult>;

/** Checks that all running replicas have these texts in this order. */
async function expectTexts(cluster: Cluster, texts: readonly string[]): Promise<void> {
  await cluster.converge();
  for (const node of cluster.nodes) {
    if (node.running !== undefined) expect(await node.ledger().texts()).to.deep.equal(texts);
  }
}

/**
 * Partitions a leader whose latest proposals reached no other node, until the others have elected a new
 * one.
 */
async function strandedProposals(
  cluster: Cluster,
  count: number,
): Promise<{ old: ClusterNode; outcomes: readonly Promise<Outcome>[] }> {
  const old = await cluster.leader();
  cluster.network.setNode(old.id, false);
  const outcomes = Array.from({ length: count }, (_, i) => propose(old, `stranded ${i}`));
  await cluster.until('another leader', () =>
    cluster.nodes.some(
      (node) => node !== old && node.group().isLeader && node.group().term > old.group().term,
    ),
  );
  return { old, outcomes };
}

describe('a Raft proposal', () => {
  it('gets the result and position of its own entry when it is applied', () =>
    withCluster({}, async (cluster) => {
      const leader = await cluster.leader();
      const outcomes = await Promise.all(
        ['a', 'b', 'c'].map((text) => cluster.outcome(propose(leader, text))),
      );
      const results = outcomes.map((outcome) =>
        outcome.kind === 'applied' ? outcome.result : outcome,
      );
      expect(results).to.deep.equal([
        { number: 1, text: 'a' },
        { number: 2, text: 'b' },
        { number: 3, text: 'c' },
      ]);
      await expectTexts(cluster, ['a', 'b', 'c']);
    }));

  it('D04: is not applied if it is made to a follower', () =>
    withCluster({}, async (cluster) => {
      const [follower] = cluster.followers(await cluster.leader());
      if (follower === undefined) throw new Error('no follower');
      expect(await cluster.outcome(propose(follower, 'x'))).to.deep.equal({
        kind: 'notApplied',
        reason: 'notLeader',
      });
    }));

  it('D04, R52: has an unknown outcome when the leader steps down before it is committed', () =>
    withCluster({}, async (cluster) => {
      const { outcomes } = await strandedProposals(cluster, 1);
      const [outcome] = await Promise.all(outcomes.map((each) => cluster.outcome(each)));
      expect(outcome).to.deep.equal({
        kind: 'unknown',
        reason: 'steppedDown',
      });
    }));

  it('D04, R51: is not applied if an entry of another term is committed at its index', () =>
    withCluster({}, async (cluster) => {
      const { old, outcomes } = await strandedProposals(cluster, 3);
      // The new leader's no-op and writes overwrite the old leader's uncommitted entries.
      cluster.network.setNode(old.id, true);
      await cluster.writeMany('later-', 3);
      for (const outcome of outcomes) {
        expect(await cluster.outcome(outcome)).to.deep.equal({
          kind: 'notApplied',
          reason: 'overwritten',
        });
      }
      await expectTexts(cluster, ['later-0', 'later-1', 'later-2']);
    }));

  it('D04: is reported as applied if its leader is deposed and the next leader commits the entry', () =>
    withCluster({}, async (cluster) => {
      const old = await cluster.leader();
      // The entry reaches the followers, but their responses are lost.
      cluster.network.filter = (_from, to) => (to === old.id ? 'lose' : 'pass');
      const outcome = propose(old, 'carried over');
      await cluster.until('the leader stepped down', () => !old.group().isLeader);
      cluster.network.filter = () => 'pass';
      expect((await cluster.outcome(outcome)).kind).to.equal('applied');
      await expectTexts(cluster, ['carried over']);
    }));

  it('D04: has an unknown outcome when the node is closed abruptly', () =>
    withCluster({}, async (cluster) => {
      const { old, outcomes } = await strandedProposals(cluster, 3);
      old.kill();
      const ended = await Promise.all(outcomes.map((each) => cluster.outcome(each)));
      expect(ended.map(({ kind }) => kind)).to.deep.equal(['unknown', 'unknown', 'unknown']);
    }));

  it('D04: is reported as not applied, instead of hanging, if deferred to the end of the event-loop tick on a closing or closed node', () =>
    withCluster({}, async (cluster) => {
      const leader = await cluster.leader();
      const group = leader.group();
      const late = (): Promise<string> =>
        new Promise((resolve) => {
          group.atEndOfTick(() => {
            group.propose(Buffer.from('late'), ({ kind }) => {
              resolve(kind);
            });
          });
        });
      const within = late();
      leader.kill();
      expect(await Promise.all([within, late()])).to.deep.equal(['notApplied', 'notApplied']);
    }));

  it('R02: is acknowledged only when it is on the disks of a quorum', () =>
    withCluster({}, async (cluster) => {
      await cluster.write('before');
      const leader = await cluster.leader();
      const release: (() => void)[] = [];
      for (const follower of cluster.followers(leader)) {
        const slow = new Promise<void>((resolve) => release.push(resolve));
        follower.disk.hook = ({ kind }) => (kind === 'write' ? slow : undefined);
      }
      const outcome = propose(leader, 'on one disk');
      let ended = false;
      void outcome.then(() => (ended = true));
      await cluster.tick(5);
      expect(ended).to.equal(false);
      release[0]?.();
      expect((await cluster.outcome(outcome)).kind).to.equal('applied');
    }));

  it('calls back exactly once, and never before propose returns', () =>
    withCluster({}, async (cluster) => {
      const calls = new Map<string, number>();
      let inside = false;
      const proposeCounted = (node: ClusterNode, text: string): void => {
        calls.set(text, 0);
        inside = true;
        node.group().propose(Buffer.from(text), () => {
          expect(inside, `${text} was answered inside propose`).to.equal(false);
          calls.set(text, (calls.get(text) ?? 0) + 1);
        });
        inside = false;
      };
      for (let round = 0; round < 6; round++) {
        const leader = await cluster.leader();
        cluster.nodes.forEach((node) => {
          for (let i = 0; i < 5; i++) proposeCounted(node, `${round}/${node.id}/${i}`);
        });
        await cluster.tick(round % 3);
        cluster.network.setNode(leader.id, false);
        for (let i = 0; i < 5; i++) proposeCounted(leader, `${round}/cut/${i}`);
        await cluster.tick(30);
        cluster.network.setNode(leader.id, true);
        await cluster.tick(round % 2 === 0 ? 1 : 40);
      }
      await cluster.converge();
      await cluster.until('all are answered', () => [...calls.values()].every((n) => n > 0));
      await cluster.tick(100);
      expect([...calls].filter(([, count]) => count !== 1)).to.deep.equal([]);
    }));

  it('R12: is applied exactly once by every replica despite injected faults', () =>
    withCluster({ nodes: 5 }, async (cluster) => {
      const acknowledged: string[] = [];
      const proposed: string[] = [];
      let lost = 0;
      cluster.network.filter = () => (cluster.random() % 10 === 0 ? 'lose' : 'pass');
      for (let round = 0; round < 25; round++) {
        const leader = await cluster.leader();
        for (let i = 0; i < 8; i++) {
          const text = `${round}-${i}`;
          proposed.push(text);
          leader.group().propose(Buffer.from(text), ({ kind }) => {
            if (kind === 'applied') acknowledged.push(text);
            else lost++;
          });
        }
        await cluster.tick(2);
        if (round % 5 === 4)
          cluster
            .node((cluster.random() % 5) + 1)
            .group()
            .transferLeadership(leader.group().replica);
      }
      cluster.network.filter = () => 'pass';
      await cluster.until('all are answered', () => acknowledged.length + lost === proposed.length);
      await cluster.converge();
      const texts = await (await cluster.leader()).ledger().texts();
      expect(new Set(texts).size).to.equal(texts.length);
      expect(texts).to.include.members(acknowledged);
      expect(acknowledged.length).to.be.greaterThan(150);
      await expectTexts(cluster, texts);
    }));

  it('D304: still finds room when the group reports a backlog', () =>
    withCluster({ limits: { proposalsMax: 8 } }, async (cluster) => {
      const leader = await cluster.leader();
      const proposals = [];
      while (!leader.group().isBacklogged) proposals.push(propose(leader, 'put'));
      expect(proposals).to.have.length(7);
      expect((await cluster.outcome(propose(leader, 'renewal'))).kind).to.equal('applied');
    }));

  it('R14: is rejected, without stopping the node, if the proposal queue is full or the command is too large', () =>
    withCluster({ limits: { proposalsMax: 4 } }, async (cluster) => {
      const leader = await cluster.leader();
      const reasons = async (texts: readonly string[]): Promise<readonly string[]> => {
        const outcomes = await Promise.all(
          texts.map((text) => cluster.outcome(propose(leader, text))),
        );
        return outcomes.map((outcome) =>
          outcome.kind === 'notApplied' ? outcome.reason : outcome.kind,
        );
      };
      expect(await reasons(['1', '2', '3', '4', '5'])).to.deep.equal([
        'applied',
        'applied',
        'applied',
        'applied',
        'overloaded',
      ]);
      expect(await reasons(['x'.repeat(300 * 1024)])).to.deep.equal(['tooLarge']);
      expect(await reasons(['after'])).to.deep.equal(['applied']);
      expect(leader.fatal).to.equal(undefined);
    }));

  it('is not acknowledged if the state machine throws, which stops only that node', () =>
    withCluster({}, async (cluster) => {
      await cluster.write('sound');
      const leader = await cluster.leader();
      leader.ledger().onApply = () => Promise.reject(new Error('a bug in apply'));
      const outcome = await cluster.outcome(propose(leader, 'poison'));
      expect(outcome.kind).to.equal('unknown');
      expect(leader.fatal?.message).to.equal('a bug in apply');
      const others = cluster.nodes.filter((node) => node !== leader);
      expect(others.map(({ fatal }) => fatal)).to.deep.equal([undefined, undefined]);
      await cluster.until('another leader', () => others.some((node) => node.group().isLeader));
    }));

  it('that is slow to apply neither deposes the leader nor blocks other work', () =>
    withCluster({}, async (cluster) => {
      const leader = await cluster.leader();
      const { term } = leader.group();
      leader.ledger().onApply = async (_, nextTurn) => {
        // In total, applying takes longer than the stall timeout of the state machine.
        for (let piece = 0; piece < 2 * quickRaft.stalledTicksMax; piece++) {
          await new Promise<void>((resolve) => {
            cluster.clock.after(tickMs, resolve);
          });
          await nextTurn();
        }
      };
      const outcome = await cluster.outcome(propose(leader, 'long'));
      expect(outcome.kind).to.equal('applied');
      expect(leader.group().isLeader).to.equal(true);
      expect(leader.group().term).to.equal(term);
    }));

  it('that waits for a worker thread to start does not depose the leader', () =>
    withCluster({}, async (cluster) => {
      const leader = await cluster.leader();
      const { term } = leader.group();
      leader.ledger().onApply = (_commands, _nextTurn, awaitTask) =>
        awaitTask(
          new Promise<void>((resolve) => {
            cluster.clock.after(2 * quickRaft.stalledTicksMax * tickMs, resolve);
          }),
        );
      const outcome = await cluster.outcome(propose(leader, 'bulk'));
      expect(outcome.kind).to.equal('applied');
      expect(leader.group().isLeader).to.equal(true);
      expect(leader.group().term).to.equal(term);
    }));

  it('that waits for a slow disk keeps its leader until the reads stop', () =>
    withCluster({}, async (cluster) => {
      const leader = await cluster.leader();
      const { term } = leader.group();
      const engine = Object.assign(leader.engine, { urgentKeysLoaded: 0 });
      const stopReads = cluster.clock.every(tickMs, () => engine.urgentKeysLoaded++);
      leader.ledger().onApply = () => sleep(cluster.clock, 2 * quickRaft.stalledTicksMax * tickMs);
      await cluster.outcome(propose(leader, 'slow'));
      stopReads();
      expect([leader.group().isLeader, leader.group().term]).to.eql([true, term]);
      await cluster.outcome(propose(leader, 'hung'));
      expect(leader.group().isLeader).to.equal(false);
      await expectTexts(cluster, ['slow', 'hung']);
    }));

  it('that hangs deposes the leader in the end, although other groups keep reading', () =>
    withCluster({}, async (cluster) => {
      const leader = await cluster.leader();
      const engine = Object.assign(leader.engine, { urgentKeysLoaded: 0 });
      const stopReads = cluster.clock.every(tickMs, () => engine.urgentKeysLoaded++);
      const hang = sleep(cluster.clock, 32_000);
      leader.ledger().onApply = () => hang;
      const outcome = propose(leader, 'hung');
      for (let seconds = 0; seconds < 32; seconds++)
        await cluster.outcome(sleep(cluster.clock, 1000));
      await cluster.outcome(outcome);
      stopReads();
      expect(leader.group().isLeader).to.equal(false);
      await expectTexts(cluster, ['hung']);
    }));

  it('succeeds with the default settings if all disks pause for two seconds', () => {
    const flags = { clusterId: 'test', dataDirectory: 'unused', seeds: 'q0' };
    const config = loadConfig({ flags, environment: {}, file: undefined });
    return withCluster({ raft: buildRaftSettings(config) }, async (cluster) => {
      await cluster.write('before');
      const leader = await cluster.leader();
      const { term } = leader.group();
      const pause = sleep(cluster.clock, (2000 / config.tickMs) * tickMs);
      for (const { disk } of cluster.nodes) disk.hook = () => pause;
      const { kind } = await cluster.outcome(propose(leader, 'delayed'));
      expect([kind, leader.group().isLeader, leader.group().term]).to.eql(['applied', true, term]);
    });
  });

  it("is applied exactly once if the leader's disk hangs and another node takes over", () =>
    withCluster({}, async (cluster) => {
      await cluster.write('before');
      const old = await cluster.leader();
      let release: () => void = () => undefined;
      const hung = new Promise<void>((resolve) => (release = resolve));
      old.disk.hook = ({ kind }) => (kind === 'write' ? hung : undefined);
      const outcome = propose(old, 'hung');
      await cluster.until('somebody else leads', () =>
        cluster.nodes.some((node) => node !== old && node.group().isLeader),
      );
      old.disk.hook = () => undefined;
      release();
      await cluster.write('after');
      expect((await cluster.outcome(outcome)).kind).to.be.oneOf(['applied', 'unknown']);
      await expectTexts(cluster, ['before', 'hung', 'after']);
    }));
});
