/**
 * A standby cluster that consists of the real state machines and RPC handlers. Each group has a list
 * of committed commands in place of Raft. Clients see only the slots of `tags`, because importing all
 * 16,384 slots would take most of a test's time.
 */
import { expect } from 'chai';
import type { StepMigrationReply, StepMigrationRequest } from '../../../proto/messages.js';
import { buildRoutingReply } from '../../../src/api/services/admin-service.js';
import type { StandbyClient } from '../../../src/backup/standby/standby-records.js';
import { ClusterFeatures, supportedClusterLevel } from '../../../src/config/level.js';
import { applyCommand } from '../../../src/meta/commands/apply-command.js';
import { parseMetaCommand } from '../../../src/meta/commands/schema.js';
import {
  applyStandbyDetails,
  noStandbyDetails,
  type StandbyDetails,
} from '../../../src/meta/commands/standby-details.js';
import type { StandbyRecord } from '../../../src/meta/topology/standby.js';
import type { Topology } from '../../../src/meta/topology/topology.js';
import { createStandbyHandlers } from '../../../src/api/services/standby-service.js';
import { applyStepsAtTarget } from '../../../src/router/admin/migration-steps.js';
import {
  encodeBootstrap,
  encodeMigrationStep,
} from '../../../src/shard/apply/codecs/command-codec.js';
import type { CommandResult } from '../../../src/shard/apply/command.js';
import { ShardMachine } from '../../../src/shard/apply/shard-machine.js';
import type { MigrationStep } from '../../../src/shard/migration/migration-step.js';
import { isServing, type SlotState } from '../../../src/shard/migration/slot-state.js';
import { slotOf, type Slot } from '../../../src/slots/slot.js';
import { MemoryEngine } from '../../../storage/index.js';
import type { Content } from '../../backup/points/point-model.js';
import { clusterOf } from '../../meta/clusters.js';
import { Replica } from '../../shard/support/replica.js';
import { contentOf, expectCounted, slotPairs } from '../../shard/support/slot-content.js';

/** The first two tags are on shard 1, and the others on shard 2. */
export const tags = ['{b}', '{c}', '{a}', '{d}'] as const;
export const sourceIdentity = 'made/1';
const slots = tags.map((tag) => slotOf(Buffer.from(tag)));
const logTimeMs = 1;

function createReplica(): Replica {
  return Replica.fresh(new MemoryEngine(), 1, (...at) => new ShardMachine(...at));
}

/** A shard that starts without slots. Steps that arrive in the same tick share an apply batch. */
export class StandbyShard {
  readonly features = ClusterFeatures.at(supportedClusterLevel);
  readonly hasExpiring = false;
  readonly log = [encodeBootstrap([], logTimeMs)];
  replica = createReplica();
  private applying: Promise<unknown> = Promise.resolve();

  async proposeMigrationStep(step: MigrationStep): Promise<CommandResult> {
    this.log.push(encodeMigrationStep(step, logTimeMs));
    await this.catchUp();
    return { logTimeMs, results: [] };
  }

  slotState(slot: Slot): SlotState {
    return this.replica.machine.slotState(slot);
  }

  execute(request: StepMigrationRequest, nodeWithFullDisk?: number): Promise<StepMigrationReply> {
    return applyStepsAtTarget(this, request, nodeWithFullDisk, { nowMs: 0, gapMsMax: 0 });
  }

  /** Restarts the leader without the last `lost` writes of its engine. */
  async crash(lost: number): Promise<void> {
    this.replica = await this.replica.crash(lost);
    await this.catchUp();
  }

  /** Hands the leadership to a new replica, which starts from a snapshot. */
  async replaceLeader(): Promise<void> {
    this.replica = await this.replica.copyTo(new MemoryEngine(), 1);
  }

  /** Gives up the last committed commands, as a forced recovery may. */
  async loseCommands(count: number): Promise<void> {
    this.log.length = Math.max(1, this.log.length - count);
    this.replica = createReplica();
    await this.catchUp();
  }

  private catchUp(): Promise<unknown> {
    this.applying = this.applying.then(() =>
      this.replica.apply(this.log.slice(this.replica.index)),
    );
    return this.applying;
  }
}

export class StandbyCluster {
  readonly shards = [new StandbyShard(), new StandbyShard()] as const;
  topology = clusterOf(3, { shards: 2, standbyOf: sourceIdentity, level: supportedClusterLevel });
  nodeWithFullDisk: number | undefined;
  details = noStandbyDetails;
  /** Holds the details that were last stored beside each topology, for `recoverMetadata`. */
  private readonly detailsByTopology = new WeakMap<Topology, StandbyDetails>();
  private readonly handlers = createStandbyHandlers(this, {
    submitJsonCommand: (text) => {
      this.submit(JSON.parse(text) as object);
      return Promise.resolve({ version: this.topology.version, changed: true, issued: '{}' });
    },
    readStandbyDetails: () => Promise.resolve(this.details),
  });

  /** This client's calls take effect at once, and never fail. */
  readonly client: StandbyClient = {
    topology: () =>
      Promise.resolve({
        ...buildRoutingReply(this.topology),
        slots: slots.map((slot) => ({
          first: slot,
          last: slot,
          shardId: this.findShardId(slot),
          epoch: 1,
        })),
      }),
    stepMigration: (request) =>
      this.getShard(request.shardId).execute(request, this.nodeWithFullDisk),
    updateStandby: async (request) => this.handlers.updateStandby(request, false),
    promoteStandby: async (request) => this.handlers.promoteStandby(request, false),
    standbyDetails: async () => this.handlers.getStandbyDetails({}, false),
  };

  get record(): StandbyRecord {
    return this.topology.standby ?? expect.fail('the cluster is no standby');
  }

  get servingSlots(): number {
    return slots.filter((slot) => isServing(this.getShard(this.findShardId(slot)).slotState(slot)))
      .length;
  }

  getShard(id: number): StandbyShard {
    return this.shards[id - 1] ?? expect.fail(`shard ${id} does not exist`);
  }

  async recoverByForce(group: number, lostCommands: number): Promise<void> {
    await this.getShard(group).loseCommands(lostCommands);
    const { replicas, generation = 0 } = this.topology.shards[group - 1] ?? {};
    this.submit({ kind: 'recoverGroup', group, generation: generation + 1, members: replicas });
  }

  /** Recovers the metadata group by force, from a replica that has only this topology. */
  recoverMetadata(topology: Topology): void {
    this.topology = topology;
    this.details = this.detailsByTopology.get(topology) ?? noStandbyDetails;
    this.submit({ kind: 'recoverGroup', group: 0, generation: 1, members: topology.metadata });
  }

  /** Reads the keys of all slots, and checks that their counters and indexes are exact. */
  async readContent(): Promise<Content> {
    const content: Record<string, string> = {};
    for (const [n, { replica }] of this.shards.entries()) {
      const pairs = await slotPairs(replica);
      for (const slot of slots.filter((each) => this.findShardId(each) === n + 1)) {
        const stored = await contentOf(replica, slot, pairs);
        expectCounted(replica, slot, stored);
        for (const [key, { value }] of stored.values) content[key] = value;
      }
    }
    return content;
  }

  private findShardId(slot: Slot): number {
    return this.topology.slots.find(({ last }) => slot <= last)?.shard ?? 0;
  }

  private submit(fields: object): void {
    const command = parseMetaCommand(fields, 5000);
    const { topology, result } = applyCommand(this.topology, { command });
    if (result.kind !== 'done') expect.fail(JSON.stringify(result));
    this.details = applyStandbyDetails(this.details, command, topology);
    this.detailsByTopology.set(topology, this.details);
    this.topology = topology;
  }
}
