/** Opens the recorded sites of each release (scripts/record-sites.ts) with the current build. */
import { Client, credentials, Metadata } from '@grpc/grpc-js';
import { expect } from 'chai';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { ReadLevel, type CommandReply, type CommandRequest } from '../../proto/messages.js';
import { PointLog } from '../../src/backup/points/point-log.js';
import { DirectoryStore } from '../../src/backup/stores/store.js';
import { servingClusterLevel } from '../../src/config/level.js';
import { forwardedHeader } from '../../src/router/calls/unary.js';
import { LocalCluster, type LocalClusterOptions } from '../../src/testing/local-cluster.js';
import { rpc } from '../../src/wire/rpc.js';
import { itAtFullSize } from '../support/cases.js';
import { errorOf } from '../client/support/fake-cluster.js';
import { text } from '../processes/support/fixture.js';
import { warmHosts } from '../processes/support/node-hosts.js';
import { argv, QuorateCommand } from '../processes/support/quorate-command.js';
import { RunningCommand } from '../processes/support/running-command.js';
import { shareClock, unpackArchive } from './recorded-directory.js';
import { withRedis } from './recorded-redis.js';
import {
  buildSiteOptions,
  damagedNode,
  quarantinedKey,
  readEntries,
  readerNode,
  readPrimaryState,
  readSitesRecord,
  releasesWithSites,
  waitMsMax,
  waitUntilPreferredNodeLeads,
  withNodes,
  type RecordedReceipt,
} from './recorded-sites.js';
import { bytesOf, latin1 } from './recorded-state.js';
import { loadPreviousRelease, previousVersion, releaseCommits } from './released-versions.js';

/** Reads a key at a level that lets the node answer from its own replica. */
async function readAt(cluster: LocalCluster, node: number, key: string): Promise<unknown> {
  const request = { key: bytesOf(key), level: ReadLevel.AT_LEAST };
  const { kv } = await cluster.admin.at(cluster.node(node).clientAddress, rpc.get, request, {});
  return text(kv?.value);
}

/**
 * Asks for the outcome of a forwarded pipeline, as a node does whose leader was lost before it replied.
 * The call is marked as forwarded, so every node but the leader refuses it.
 */
async function inquire(cluster: LocalCluster, receipt: RecordedReceipt): Promise<string[]> {
  const { commands, sessionId, sequence } = receipt;
  const request = {
    commands: commands.map((line) => ({ words: line.split(' ').map(bytesOf) })),
    protocol: 2,
    plainPort: { allowsAnyKeys: true, defaultDatabase: 0 },
    session: { id: bytesOf(sessionId), sequence, isInquiry: true, firstKeyPosition: 1 },
  };
  let reply: CommandReply | undefined;
  await cluster.waitFor('the leader answers the inquiry', waitMsMax, async () => {
    for (const endpoint of cluster.endpoints) reply ??= await forwardCommand(endpoint, request);
    return reply !== undefined;
  });
  return (reply?.replies ?? []).map(latin1);
}

/** Returns undefined if the node refuses the call, or does not listen yet. */
function forwardCommand(
  endpoint: string,
  request: CommandRequest,
): Promise<CommandReply | undefined> {
  const client = new Client(endpoint, credentials.createInsecure());
  const metadata = new Metadata();
  metadata.set(forwardedHeader, '1');
  return new Promise<CommandReply | undefined>((resolve) => {
    client.makeUnaryRequest(
      rpc.command.path,
      (message: CommandRequest) => Buffer.from(rpc.command.request.encode(message)),
      (bytes) => rpc.command.reply.decode(bytes),
      request,
      metadata,
      (_error, reply) => resolve(reply),
    );
  }).finally(() => client.close());
}

/** directories.test.ts calls this, because the recordings share their ports and so cannot run in parallel files. */
export function describeRecordedSites(): void {
  for (const release of releasesWithSites) describeSites(release);
  describeInterruptedPromotion();
}

function describeInterruptedPromotion(): void {
  describe('a standby of 0.5.0 whose promotion has passed its commit point', function () {
    this.timeout(300_000);
    const release = releaseCommits['0.5.0'];
    const recorded = readSitesRecord(release);
    let directory: string;

    before(() => {
      directory = unpackArchive(`${release}.sites`);
    });

    after(() => {
      rmSync(directory, { recursive: true });
    });

    itAtFullSize(
      `D927: is left alone by today's CLI while it runs ${previousVersion}, and is promoted after the upgrade`,
      async function () {
        const { server } = await loadPreviousRelease(this);
        const environment = shareClock(recorded.recordedMs);
        const options = { ...buildSiteOptions(directory, 'standby'), environment };
        const promote = argv`standby promote ${join(directory, 'location')} --force`;
        await withNodes({ ...options, program: server }, async (cluster) => {
          await cluster.waitFor('every group has a leader', waitMsMax, () => cluster.isAvailable());
          const quorate = new QuorateCommand(cluster.endpoints, environment);
          await quorate.expect(promote, 1, /needs cluster level 8, and this cluster has level 7/);
          const { standby } = await cluster.admin.topology();
          expect(standby?.state).to.equal('following');
          // This is the request with which 0.5.0 fixes the state.
          const request = { targetId: standby?.applied?.id ?? 0, finished: false };
          expect((await cluster.admin.promoteStandby(request)).standby?.state).to.equal(
            'promoting',
          );
          await cluster.kill(1);
        });
        await withNodes(options, async (cluster) => {
          await cluster.waitFor('every group has a leader', waitMsMax, () => cluster.isAvailable());
          const quorate = new QuorateCommand(cluster.endpoints, environment);
          await quorate.expect(promote, 0, /promotion has already begun/);
          expect(await readEntries(cluster)).to.deep.equal(recorded.points.first.entries);
        });
      },
    );
  });
}

function describeSites(release: string): void {
  describe(`the sites that ${release} has written, opened by the current code`, function () {
    this.timeout(300_000);
    const recorded = readSitesRecord(release);
    /** At the small size, the primary of an older release is only read, and its promoted standby is left out. */
    const itAsFurtherStep = release === releaseCommits[previousVersion] ? it : itAtFullSize;
    let directory: string;
    let location: string;
    /** With these variables, the wall clock of every node and command continues from the end of the recording. */
    let environment: Readonly<Record<string, string>>;

    before(() => {
      directory = unpackArchive(`${release}.sites`);
      location = join(directory, 'location');
      environment = shareClock(recorded.recordedMs);
    });

    after(() => {
      rmSync(directory, { recursive: true });
    });

    const buildOptions = (site: Parameters<typeof buildSiteOptions>[1]): LocalClusterOptions => ({
      ...buildSiteOptions(directory, site),
      environment,
      launcher: warmHosts,
    });
    const createCli = (cluster?: LocalCluster): QuorateCommand =>
      new QuorateCommand(cluster?.endpoints, environment);

    /** The newest point of the location, and its keys. The last test of the primary adds points. */
    let newest = {
      point: recorded.listedPoints.at(-1)?.point ?? 0,
      entries: recorded.points.third.entries,
    };

    // These tests share the nodes, so those that only read come first.
    describe('the primary', () => {
      let cluster: LocalCluster;
      let receiptReplies: readonly string[];

      before(async () => {
        // A receipt lasts only a minute of log time. This clock keeps a slow start from using up that
        // minute, and the inquiry follows the first election at once.
        const slowClock = shareClock(recorded.recordedMs, { speed: 1 / 20 });
        cluster = await LocalCluster.prepare({
          ...buildOptions('primary'),
          environment: slowClock,
        });
        for (const node of cluster.ids) cluster.startNode(node);
        receiptReplies = await inquire(cluster, recorded.receipt);
        await cluster.addNode({ role: 'reader' });
        await cluster.waitUntilReady(waitMsMax);
      });

      after(() => cluster.stop());

      it('D141: answers from the receipt of a forwarded commit, which it does not apply again', async () => {
        const { receipt, entries } = recorded;
        expect(receiptReplies).to.deep.equal(receipt.replies.map((value) => `:${value}\r\n`));
        expect(await readEntries(cluster)).to.deep.equal(entries);
      });

      it('keeps its priorities, its read replica, its quarantine and the findings of its checks', async () => {
        await waitUntilPreferredNodeLeads(cluster);
        expect(await readPrimaryState(cluster)).to.deep.equal(recorded.primary);
        await createCli(cluster).expect(
          'cluster status',
          3,
          new RegExp(`shard 1: damaged on node ${damagedNode}.*"${quarantinedKey}"`),
        );
      });

      it('D640: serves no read from the quarantined replica', async () => {
        expect(await readAt(cluster, damagedNode, quarantinedKey)).to.equal('right');
      });

      it('resumes a lease from its checkpoint', async () => {
        const { key, revision, remainingMs } = recorded.lease;
        const shown = await cluster.admin.showLease({ lease: { key: bytesOf(key), revision } });
        expect(shown.keys?.map(latin1)).to.deep.equal(['leased']);
        expect(shown.remainingMs).to.be.within(remainingMs - 3_600_000, remainingMs);
      });

      it('lists and verifies its restore points', async () => {
        const listed = await createCli().json(argv`backup list ${location} --points`);
        expect(listed).to.have.length(recorded.listedPoints.length);
        for (const [n, point] of recorded.listedPoints.entries())
          expect((listed as readonly object[])[n]).to.deep.include(point);
        await createCli().expect(argv`backup verify ${location}`, 0, /complete/);
      });

      itAsFurtherStep(
        'repairs the quarantined replica, and sends new writes to the read replica',
        async () => {
          await cluster.admin.put({ key: bytesOf('overwritten'), value: bytesOf('today') });
          await createCli(cluster).expect('shard repair 1', 0, /was repaired on node 3/);
          await createCli(cluster).expect(
            'cluster check --timeout 45s',
            0,
            /^ok: 2 shards, 8 replicas/,
          );
          expect(await readAt(cluster, readerNode, 'overwritten')).to.equal('today');
        },
      );

      itAsFurtherStep('continues the restore points of the release', async () => {
        const log = new PointLog(new DirectoryStore(location));
        await withRedis(cluster, (redis) => redis.del('first-large-zset'));
        const point = newest.point + 2;
        const words = argv`backup run ${location} --point-every 1s`;
        const backupRun = new RunningCommand(words, cluster.endpoints, environment);
        try {
          await backupRun.waitFor(`point ${point} is stored`, async () =>
            (await log.list()).numbers.includes(point),
          );
          // A point that starts the log anew is usable only once its backup is complete.
          for (const number of [point - 1, point])
            if ((await log.readHeader(number)).previousHash === undefined)
              await backupRun.waitForOutput(/backup \S+ .*is complete/);
        } finally {
          await backupRun.stop();
        }
        newest = { point, entries: await readEntries(cluster) };
      });
    });

    describe('the restore points', () => {
      it('restore the keys of the time that --at names', () =>
        withNodes(buildOptions('restored'), async (cluster) => {
          const { point, entries } = recorded.points.second;
          const time = recorded.listedPoints.find((each) => each.point === point)?.time;
          const layout = argv`--shards 1 --replicas 1 --timeout 45s`;
          const words = argv`backup restore ${location} --at ${time} ${layout}`;
          await createCli(cluster).expect(words, 0, /restored/);
          expect(await readEntries(cluster)).to.deep.equal(entries);
        }));

      it('hold the value of the point that --point names', async () => {
        for (const [name, { point }] of Object.entries(recorded.points)) {
          const words = argv`backup cat ${location} --point ${point} --prefix overwritten`;
          await createCli().expect(words, 0, new RegExp(`"value":"${name}"`));
        }
      });
    });

    describe('the standby', () => {
      it('refuses clients, goes on following, and can be promoted', () =>
        withNodes(buildOptions('standby'), async (cluster) => {
          const { admin, endpoints } = cluster;
          const readApplied = async (): Promise<number> =>
            (await admin.topology()).standby?.applied?.point ?? 0;
          await cluster.waitFor('every group has a leader', waitMsMax, () => cluster.isAvailable());
          expect(await readApplied()).to.equal(recorded.appliedPoint);
          expect((await admin.topology()).level).to.equal(servingClusterLevel);
          const refusal = await errorOf(admin.get({ key: bytesOf('overwritten') }));
          expect(refusal.message).to.include('standby');
          const agent = new RunningCommand(
            argv`standby follow ${location}`,
            endpoints,
            environment,
          );
          try {
            const isCurrent = async (): Promise<boolean> => (await readApplied()) >= newest.point;
            await agent.waitFor(`point ${newest.point} is applied`, isCurrent);
          } finally {
            await agent.stop();
          }
          // The agent begins with the release's next points, and not with the copy of a later backup.
          const firstApplied = Number(/applied point (\d+)/.exec(agent.output)?.[1]);
          expect(firstApplied, agent.output).to.be.below(recorded.points.third.point);
          expect((await admin.topology()).standby).to.include({ failure: '', divergence: '' });
          await createCli(cluster).expect(argv`standby promote ${location} --force`, 0, /promoted/);
          expect(await readEntries(cluster)).to.deep.equal(newest.entries);
        }));

      itAsFurtherStep(
        'serves its keys and takes writes after the release has promoted it, and follows no more',
        () =>
          withNodes(buildOptions('promoted'), async (cluster) => {
            await cluster.waitUntilReady(waitMsMax);
            const { entries, revision } = recorded.promoted;
            await createCli(cluster).expect(argv`standby follow ${location}`, 0, /promoted/);
            expect(await readEntries(cluster)).to.deep.equal(entries);
            expect(entries.filter(({ key }) => key !== 'after-promotion')).to.deep.equal(
              recorded.points.second.entries,
            );
            const written = { key: bytesOf('after-promotion'), value: bytesOf('today') };
            expect((await cluster.admin.put(written)).revision).to.be.above(revision);
            await createCli(cluster).expect(
              'migration start --slots 0-99 --to 2 --wait',
              0,
              /done/,
            );
            await createCli(cluster).expect('cluster check --deep', 0, /ok: .* 0 damaged/);
          }),
      );
    });
  });
}
