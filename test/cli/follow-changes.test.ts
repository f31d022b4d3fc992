import { expect } from 'chai';
import type { MigrationInfo, TopologyReply } from '../../proto/messages.js';
import { buildTopologyReply } from '../../src/api/services/admin-service.js';
import { followOperation, isDrained } from '../../src/cli/cluster/metadata-change.js';
import type { ClientFlags } from '../../src/cli/options.js';
import { followMigrations } from '../../src/cli/resharding/migration-progress.js';
import type { QuorateClient } from '../../src/client/index.js';
import { messageOf } from '../../src/runtime/errors.js';
import type { MetaCommand } from '../../src/meta/commands/schema.js';
import type { Topology } from '../../src/meta/topology/topology.js';
import { drain, spareCluster } from '../cluster/controller/decision-cases.js';
import { after, joinOf } from '../meta/clusters.js';

const flags: ClientFlags = { endpoints: '', timeout: '1s', output: 'table' };

/** Runs a command against a client that sees these topologies in turn, and returns its output. */
async function run(
  replies: readonly TopologyReply[],
  command: (client: QuorateClient) => Promise<void>,
): Promise<string> {
  const left = [...replies];
  const client = {
    topology: () => Promise.resolve(left.shift()),
    shardFigures: () => Promise.resolve({ exports: [] }),
  } as unknown as QuorateClient;
  const lines: string[] = [];
  const { log } = console;
  console.log = (line: string) => lines.push(line);
  try {
    await command(client);
  } catch (error) {
    lines.push(`error: ${messageOf(error)}`);
  } finally {
    console.log = log;
  }
  return lines.join('\n');
}

/** Drains a node, lets 100 later operations end, and then ends the drain. */
function endLongDrain(node: number, state: 'done' | 'failed' | 'cancelled'): Topology {
  const later = Array.from({ length: 100 }, (_, at): MetaCommand[] => [
    joinOf(6 + at),
    { kind: 'removeNode', node: 6 + at, force: false, nowMs: 1 },
  ]);
  const end = { kind: 'endOperation', id: 1, state, progress: '', nowMs: 1 } as const;
  return after(spareCluster(drain(node)), ...later.flat(), end);
}

describe('--wait, when the history of the cluster overflows', () => {
  for (const [node, state, expected] of [
    [4, 'done', /^done: /],
    [4, 'cancelled', /error: operation 1: failed: /],
    [1, 'failed', /error: operation 1: failed: /],
  ] as const)
    it(`finds the outcome of a long drain that ended as ${state}`, async () => {
      const reply = buildTopologyReply(endLongDrain(node, state));
      expect(reply.operations.map(({ operationId }) => operationId)).not.to.include(1);
      const output = await run([reply], (client) =>
        followOperation(client, flags, { operation: 1 }, (now) => isDrained(now, node)),
      );
      expect(output).to.match(expected);
    });

  it('remembers the migrations that ended while others were still running', async () => {
    const figures = { source: 1, slotCount: 1, moved: 1, keys: 0, bytes: 0, reason: '' };
    const replyOf = (states: Readonly<Record<number, string>>): TopologyReply => ({
      ...buildTopologyReply(spareCluster()),
      migrations: Object.entries(states).map(
        ([id, state]) => ({ ...figures, migrationId: Number(id), state }) as MigrationInfo,
      ),
    });
    const replies = [replyOf({ 1: 'done', 2: 'queued' }), replyOf({ 2: 'done' })];
    const output = await run(replies, (client) => followMigrations(client, flags, [1, 2]));
    expect(output).to.match(/2 of 2 .* 2 done$/);
  });
});
