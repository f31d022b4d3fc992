/** Runs a verifier with the real metadata machine, on three fake nodes that hold two shards. */
import {
  RepairAction,
  type CheckReplicaRequest,
  type RepairReplicaRequest,
  type StatusReply,
  type TakeHashRequest,
} from '../../../proto/messages.js';
import { EntryKind, groupId, replicaId } from '../../../raft/index.js';
import { buildOperatorReply } from '../../../src/api/services/admin-service.js';
import type { MetadataService } from '../../../src/cluster/metadata-service.js';
import { Verifier } from '../../../src/cluster/verification/verifier.js';
import type { CheckResults } from '../../../src/meta/commands/check-commands.js';
import { checksumReason } from '../../../src/overview/replica-comparison.js';
import {
  encodeMetaCommand,
  MetaMachine,
  type MetaCommand,
} from '../../../src/meta/meta-machine.js';
import { gatherOverview, type ClusterOverview } from '../../../src/overview/overview.js';
import { listVerificationProblems } from '../../../src/overview/verification.js';
import { invalid } from '../../../src/runtime/errors.js';
import { MemoryEngine, replicaPrefix } from '../../../storage/index.js';
import { ManualClock } from '../../support/manual-clock.js';

export class FakeCluster {
  readonly clock = new ManualClock();
  readonly engine = new MemoryEngine();
  readonly machine = this.createMachine();
  readonly isLeader = true;
  /** The replicas whose hash differs from the rest, each as `group@node`, such as `1@3`. */
  readonly differing = new Set<string>();
  /** The replicas whose check meets a bad block, named as in `differing`. */
  readonly badBlocks = new Set<string>();
  readonly quarantines = new Map<string, { readonly rebuildRequested: boolean }>();
  readonly stoppedNodes = new Set<number>();
  readonly checkedGroups: number[] = [];
  readonly versions = new Map<number, string>();
  damagedCollections: readonly string[] = [];
  voters: readonly number[] = [1, 2, 3];
  readers: readonly number[] = [];
  /** The replicas on these nodes contradict their checksums in shard 1. */
  inconsistentNodes: readonly number[] = [];
  overviewsFetched = 0;
  /** The cluster calls this before each call to a node. Throwing fails that call. */
  beforeCall: (key: string, request: object) => void = () => undefined;
  readonly verifier: Verifier = new Verifier({
    clock: this.clock,
    log: () => undefined,
    metadata: this,
    view: this.machine,
    // The cast is safe, because each answer has the fields that the verifier reads.
    callNode: async (node, key, request) => this.answerAtNode(node, key, request) as never,
    callLeader: async (key, request) => this.answerAtLeader(key, request),
    fetchOverview: () => this.fetchOverview(),
  });

  get checks(): CheckResults {
    return this.machine.checks;
  }

  createMachine(): MetaMachine {
    return new MetaMachine(this.engine, replicaPrefix(groupId(0), replicaId(1)));
  }

  async run(command: MetaCommand): ReturnType<MetadataService['run']> {
    const batch = this.engine.batch();
    const entry = { index: 1, term: 1, kind: EntryKind.command, data: encodeMetaCommand(command) };
    const [result] = (await this.machine.apply([entry], batch)).results;
    await this.engine.write(batch, { sync: false });
    this.machine.onWritten();
    if (result?.kind !== 'done') throw invalid(result?.message ?? '');
    return result;
  }

  /** Advances the clock by `ms`, and then runs five rounds of the controller. */
  async pass(ms = 0): Promise<void> {
    this.clock.jump(ms);
    for (let round = 0; round < 5; round++) {
      this.verifier.tick();
      await this.clock.settle();
      this.clock.jump(1000);
      await this.clock.settle();
    }
  }

  async describeProblems(): Promise<string> {
    const problems = listVerificationProblems(await this.fetchOverview());
    return problems.map(({ kind, text, remedy }) => `${kind}: ${text}. ${remedy}`).join('\n');
  }

  fetchOverview(): Promise<ClusterOverview> {
    this.overviewsFetched++;
    return gatherOverview(buildOperatorReply(this.machine.topology), async ({ nodeId }) => {
      if (this.stoppedNodes.has(nodeId)) throw new Error('the node is stopped');
      const groups = [0, 1, 2].map((id) => ({
        groupId: id,
        replicaId: nodeId,
        role: nodeId === 1 ? 'leader' : 'follower',
        term: 1,
        voters: this.voters,
        voterReplicas: this.voters,
        learners: [],
        readers: id === 0 ? [] : this.readers,
        slots: 8192,
        restoring: false,
        quarantine: this.quarantines.get(`${id}@${nodeId}`),
      }));
      const verification = this.verifier.describe((key) => String(key) !== 'secret');
      return {
        nodeId,
        version: this.versions.get(nodeId),
        groups,
        verification,
      } as unknown as StatusReply;
    });
  }

  private answerAtLeader(key: string, request: object): object {
    if (key === 'takeHash')
      return { index: this.checkedGroups.push((request as TakeHashRequest).groupId) };
    const findings = this.damagedCollections.map((name) => ({ key: Buffer.from(name) }));
    return { findings, done: true, error: '' };
  }

  private answerAtNode(node: number, key: string, request: object): object {
    this.beforeCall(key, request);
    if (key === 'repairReplica') {
      const { groupId: id, action } = request as RepairReplicaRequest;
      this.quarantines.set(`${id}@${node}`, {
        rebuildRequested: action === RepairAction.REPAIR_REBUILD,
      });
      return {};
    }
    const { shardId = 0 } = request as Partial<CheckReplicaRequest>;
    const hash = this.differing.has(`${shardId}@${node}`) ? `wrong on ${node}` : 'right';
    const damage = shardId === 1 && this.inconsistentNodes.includes(node) ? checksumReason : '';
    const found = this.badBlocks.has(`${shardId}@${node}`)
      ? { hash: '', damage: 'a file has a bad block' }
      : { hash, damage };
    const root = { ...found, damagedSlots: [], collections: Number(shardId === 1) };
    return key === 'replicaHash' ? { hash, pending: false } : { root, nodes: [], readBytes: 1 };
  }
}
