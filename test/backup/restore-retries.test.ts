import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { TopologyReply } from '../../proto/messages.js';
import { buildOperatorReply } from '../../src/api/services/admin-service.js';
import { emptyPermissions } from '../../src/auth/permissions.js';
import type { Manifest } from '../../src/backup/format/manifest.js';
import { BackupRepository } from '../../src/backup/format/repository.js';
import {
  callRetryMsMax,
  retryCall,
  retryFirstCall,
} from '../../src/backup/restoring/call-retries.js';
import { previewRestore, restoreBackup } from '../../src/backup/restoring/restore.js';
import { DirectoryStore } from '../../src/backup/stores/store.js';
import { writeBackup } from '../../src/backup/writing/write-backup.js';
import { applyConfiguration } from '../../src/cli/backup/new-cluster.js';
import type { QuorateClient } from '../../src/client/index.js';
import { noReplyError } from '../../src/client/unary-call.js';
import { applyCommand } from '../../src/meta/commands/apply-command.js';
import { parseMetaCommand } from '../../src/meta/commands/schema.js';
import { emptyTopology } from '../../src/meta/topology/topology.js';
import { invalid, notAppliedError, unavailableError } from '../../src/runtime/errors.js';
import { encodeSlotState } from '../../src/shard/migration/slot-state.js';
import { slotCount, slotOf } from '../../src/slots/slot.js';
import { rpc } from '../../src/wire/rpc.js';
import { createStatus, createTopology } from '../overview/fake-cluster.js';
import { TwoShards } from '../shard/support/two-shards.js';
import { createFakeCut, createStringRecord } from './support/fake-cut.js';
import { SkippingClock } from './support/skipping-clock.js';

const slot = slotOf(Buffer.from('a'));
const layout = { endpoints: ['n1'], shards: 2, replicas: 3 };
const emptyReply = buildOperatorReply(emptyTopology);
const createdReply = buildOperatorReply(createTopology(3, 2));
const status = { ...createStatus(createdReply, 1), clusterId: 'new', peers: [], level: 9 };

/**
 * Makes each call meet an election, lose its reply, and reach a node that lags, before it succeeds.
 * The calls are told apart by their arguments.
 */
function addFaults<Args extends unknown[], T>(
  call: (...args: Args) => T,
  callLaggingNode: (...args: Args) => T = call,
): (...args: Args) => Promise<T> {
  const attempts = new Map<string, number>();
  return async (...args) => {
    const name = JSON.stringify(args);
    const attempt = (attempts.get(name) ?? 0) + 1;
    attempts.set(name, attempt);
    if (attempt === 1) throw unavailableError('no leader');
    const reply = await Promise.resolve((attempt === 3 ? callLaggingNode : call)(...args));
    if (attempt === 2) throw noReplyError('n1');
    return reply;
  };
}

describe('a restore', () => {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-backup-'));
  const repository = new BackupRepository(new DirectoryStore(directory));
  let manifest: Manifest;
  before(async () => {
    const cut = createFakeCut([{ slot, chunks: [[createStringRecord('a', Buffer.from('1'))]] }]);
    ({ manifest } = await writeBackup(repository, cut));
  });
  after(() => rmSync(directory, { recursive: true }));

  const unused = (): Promise<never> => Promise.reject(new Error('unexpected call'));

  it('D779: creates the cluster and reaches every slot, although each call fails at first', async () => {
    const shards = new TwoShards([]);
    const imported = encodeSlotState({
      ...shards.stateAt(shards.target, slot),
      lastEndedMigration: 1,
    });
    const reached = new Set<number>();
    // The waits of concurrent calls would add up, so this clock's time stands still.
    const skipping = new SkippingClock();
    const clock = { after: skipping.after.bind(skipping), monotonicMs: () => 0 };
    const client: Parameters<typeof restoreBackup>[0] = {
      status: addFaults(() => status),
      initCluster: addFaults(
        () => createdReply,
        () => emptyReply,
      ),
      topology: addFaults(
        () => createdReply,
        () => emptyReply,
      ),
      stepMigration: ({ slots }) => stepMigration(slots),
      rights: unused,
      changeCluster: unused,
      shardFigures: unused,
    };
    const stepMigration = addFaults(
      (slots: readonly number[]) => {
        for (const each of slots) reached.add(each);
        return { states: slots.map(() => imported) };
      },
      () => {
        throw invalid("cluster 'new' has no shard 1");
      },
    );
    await restoreBackup(client, repository, manifest, { ...layout, clock });
    expect(reached.size).to.equal(slotCount);
  });

  it('D779: restores all settings, users and tokens, although each call fails at first', async () => {
    let state = { topology: createTopology(3, 1), rights: emptyPermissions };
    let reads = 0;
    const client: Parameters<typeof applyConfiguration>[0] = {
      topology: addFaults(
        () => buildOperatorReply(state.topology),
        () => emptyReply,
      ),
      // The first node that is asked after the users were added has not learned of them.
      rights: addFaults(() =>
        state.rights.users.length > 0 && reads++ > 0 ? state.rights : emptyPermissions,
      ),
      changeCluster: addFaults((fields: object) => {
        const command = parseMetaCommand(fields, 0);
        const { result, ...next } = applyCommand(state.topology, { command }, state.rights);
        state = next;
        if (result.kind === 'refused') throw invalid(result.message);
        return { ...result, issued: '' };
      }),
      status: unused,
      shardFigures: unused,
      stepMigration: unused,
    };
    const settings = { suspectAfterMs: 50_000, downAfterMs: 60_000 };
    const rights = {
      roles: [{ name: 'reader', read: [''], write: [], backup: false, operate: false }],
      users: [{ name: 'ann', roles: ['reader'] }],
      tokens: [{ id: 'ann00000', user: 'ann', hash: 'ab'.repeat(32), expiresAtMs: 0 }],
    };
    const retries = { clock: new SkippingClock(), notify: () => undefined };
    await applyConfiguration(client, { settings, ...rights }, { withTokens: true }, false, retries);
    expect(state.topology.settings).to.include(settings);
    expect(state.rights).to.deep.include(rights);
  });

  it('gives up on a call at the limit, and says once that it retries', async () => {
    const [clock, lines] = [new SkippingClock(), new Array<string>()];
    const options = { clock, notify: (line: string) => lines.push(line) };
    await rejects(
      retryCall(() => Promise.reject(noReplyError('n1')), options),
      { code: 'KV_DEADLINE' },
    );
    expect(clock.monotonicMs()).to.equal(callRetryMsMax);
    expect(lines).to.eql(['retrying for up to 2 min: n1: no answer within the deadline']);
  });

  it('does not wait after a wrong address, certificate or permission', async () => {
    const clock = new SkippingClock();
    for (const [retry, error] of [
      [retryFirstCall, unavailableError('refused', { unreachable: true })],
      [retryCall, unavailableError('unknown CA', { tlsFailed: true })],
      [retryCall, notAppliedError('KV_WRONG_CLUSTER', 'another cluster')],
      [retryCall, notAppliedError('KV_FORBIDDEN', 'no permission')],
    ] as const)
      await rejects(
        retry(() => Promise.reject(error), { clock }),
        error,
      );
    expect(clock.monotonicMs()).to.equal(0);
  });

  describe('with --dry-run', () => {
    const peer = { nodeId: 2, peerAddress: '', clientAddress: '', connected: true, roundTripUs: 0 };

    /** Previews the restore on a node that fails every call except those for its status and topology. */
    function preview(topology: TopologyReply, fields: object): Promise<unknown> {
      const at = (_: string, { path }: { readonly path: string }): Promise<object> =>
        path === rpc.getTopology.path
          ? Promise.resolve(topology)
          : Promise.reject(invalid(`${path} was called`));
      const client = {
        status: () => Promise.resolve({ ...status, ...fields }),
        at: at as QuorateClient['at'],
      };
      return previewRestore(client, manifest, layout);
    }

    it('D781: does not create a cluster on empty nodes', async () => {
      expect(await preview(emptyReply, { peers: [peer, peer] })).to.eql({
        clusterId: 'new',
        continues: false,
      });
    });

    it('rejects nodes that could not take the restore', async () => {
      await rejects(preview(emptyReply, { peers: [peer] }), /--replicas 3 needs 3 hosts/);
      await rejects(
        preview(emptyReply, { peers: [peer, { ...peer, connected: false }] }),
        /not all connected/,
      );
      await rejects(
        preview(emptyReply, { clusterId: manifest.clusterId }),
        /cluster id of the backup/,
      );
      await rejects(preview(createdReply, {}), /was not created by this restore/);
    });
  });
});
