/**
 * Runs the twelve programs of docs/develop/generated-stubs.md together, against nodes with default timeouts.
 * A fault lasts until every program has made progress. With `FULL_SIZES=1` it lasts 90 s, every
 * kind of fault hits every node, and each counter makes 10,000 increments.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import { mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { expect } from 'chai';
import { projectRoot } from '../../../scripts/project-root.js';
import { QuorateClient } from '../../../src/client/index.js';
import { slotOf } from '../../../src/slots/slot.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { allLinks } from '../../../src/testing/network/network.js';
import { freePortBlock } from '../../../src/testing/ports.js';
import { bytes } from '../support/fixture.js';
import { ended, migrate, ownerOf, prefixOf } from '../support/migrating.js';
import { ExamplePrograms } from './example-programs.js';
import {
  buildExamples,
  examplesDirectory,
  hasAllLanguages,
  languages,
  type Commands,
} from './grpc-guide/build.js';
import { NamedNetwork } from './grpc-guide/named-network.js';
import { Counters, Election, Watchers, type Stage } from './grpc-guide/workload.js';
import { chooseSize, isFullSize, itAtFullSize } from '../../support/cases.js';
import { warmHosts } from '../support/node-hosts.js';

const [faultMs, increments] = isFullSize ? [90_000, 10_000] : [0, 200];
/** This many increments are requested just before each fault, so that it hits one in flight. */
const burstLength = increments / 25;
/** The pace of the checks during a long fault, which keeps their increments within the total. */
const roundMsMin = 1000;

describe('the programs for generated gRPC stubs', function () {
  this.timeout(isFullSize ? 1_200_000 : 300_000);
  let directory: string;
  let commands: Commands;
  let network: NamedNetwork;
  let cluster: LocalCluster;
  let stage: Stage;

  async function startStage(layout: { shards: number; replicas: number }): Promise<void> {
    network = new NamedNetwork(directory, await freePortBlock([0]));
    const data = { directory: join(directory, 'nodes'), isTemporary: true };
    cluster = await LocalCluster.start({
      launcher: warmHosts,
      ...layout,
      ...data,
      nodes: 3,
      basePort: 0,
      network,
    });
    const programs = new ExamplePrograms(cluster, { cwd: directory });
    stage = {
      programs,
      client: new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 45_000 }),
      start: (language, example, ...args) =>
        programs.start(network.wrapClient([...commands[language](example), ...args])),
    };
    for (const node of cluster.ids) await waitForReadiness(node);
  }

  async function stopStage(): Promise<void> {
    await stage.programs.killAll();
    stage.client.close();
    await cluster.stop();
  }

  const fetchFrom = (node: number, path: string): Promise<Response> =>
    fetch(`http://${cluster.node(node).httpAddress}${path}`);
  const waitForReadiness = (node: number): Promise<void> =>
    stage.programs.waitFor(`readiness of node ${node}`, () =>
      fetchFrom(node, '/readyz').then(
        ({ ok }) => ok,
        () => false,
      ),
    );

  before(async function () {
    directory = mkdtempSync(join(tmpdir(), 'quorate-stubs-'));
    if (!(await hasAllLanguages())) return this.skip();
    commands = await buildExamples(directory);
  });
  after(() => rmSync(directory, { recursive: true, force: true }));

  it('have at most 80 lines per file, and contain all code that the guide shows', () => {
    const sources = readdirSync(examplesDirectory, { recursive: true, encoding: 'utf8' })
      .filter((file) => /\.(py|go|java)$/.test(file))
      .map((file) => readFileSync(join(examplesDirectory, file), 'utf8'));
    for (const source of sources) expect(source.trimEnd().split('\n')).to.have.length.at.most(80);
    const unindent = (code: string): string => code.replace(/^\s+/gm, '');
    const guide = readFileSync(join(projectRoot, 'docs/develop/generated-stubs.md'), 'utf8');
    const excerpts = [...guide.matchAll(/^```(?:python|go|java)\n(.*?)^```/gms)];
    expect(excerpts).to.have.length.above(3);
    for (const [, code = ''] of excerpts)
      expect(unindent(sources.join(''))).to.include(unindent(code));
  });

  it('follow keys and values that are not UTF-8 in Python', () => {
    const [python] = commands.python('config-reload');
    const script = join(projectRoot, 'test/processes/compat/grpc-guide/binary-watch.py');
    const output = execFileSync(python, [script], { cwd: directory, encoding: 'utf8' });
    expect(output).to.equal('\\xff \\xfe\n');
  });

  describe('under faults', () => {
    let counters: Counters;
    let watchers: Watchers;
    let election: Election;
    const expectProgress = (): Promise<unknown> =>
      Promise.all([counters, watchers, election].map((each) => each.expectProgress()));

    before(async () => {
      await startStage({ shards: 2, replicas: 3 });
      counters = new Counters(stage, '{counter}');
      watchers = new Watchers(stage);
      election = new Election(stage);
      await expectProgress();
    });
    after(stopStage);

    const faults: Readonly<Record<string, Record<'inject' | 'heal', (node: number) => unknown>>> = {
      killed: { inject: (node) => cluster.kill(node), heal: (node) => cluster.startNode(node) },
      paused: { inject: (node) => cluster.pause(node), heal: (node) => cluster.resume(node) },
      partitioned: {
        inject: (node) =>
          network.cut(allLinks(cluster.ids).filter(({ from, to }) => from === node || to === node)),
        heal: () => network.cut([]),
      },
    };
    // Consecutive faults hit different nodes, because clients may not have returned to a healed one yet.
    // At the small size, one node is killed, and another is partitioned.
    const turns = chooseSize({ small: [0], full: [0, 1, 2] });
    for (const [shift, [state, { inject, heal }]] of Object.entries(faults).entries())
      for (const node of turns.map((n) => ((n + shift) % 3) + 1))
        (state === 'paused' ? itAtFullSize : it)(
          `keep working while node ${node} is ${state}`,
          async () => {
            counters.request(burstLength);
            await counters.expectProgress();
            await inject(node);
            try {
              const endMs = performance.now() + faultMs;
              await expectProgress();
              while (performance.now() < endMs)
                await Promise.all([expectProgress(), sleep(roundMsMin)]);
              election.startCandidate(await election.stopLeader());
              await election.expectProgress();
            } finally {
              await heal(node);
            }
            await waitForReadiness(node);
            await counters.expectExact();
          },
        );

    itAtFullSize('keep working while their slots migrate', async () => {
      const { client } = stage;
      for (const tag of ['{counter}', '{config}', '{services}', '{scheduler}']) {
        const slot = slotOf(bytes(tag));
        const source = await ownerOf(client, slot);
        const target = source === 1 ? 2 : 1;
        counters.request(Math.ceil(burstLength / 2));
        const id = await migrate(client, { source, target, first: slot, last: slot });
        await Promise.all([ended({ client, cluster }, id), expectProgress()]);
        expect(await ownerOf(client, slot)).to.equal(target);
      }
      await expectProgress();
    });

    it(`have counted exactly to ${increments}, and have seen every configuration once`, async () => {
      await counters.countTo(increments);
      watchers.expectEveryVersion();
    });

    it('deregister and resign when they are interrupted', async () => {
      await watchers.stopServices();
      while (election.formerLeaders.size < languages.length) await election.stopLeader();
    });
  });

  describe('on nodes that each host a shard without a quorum', () => {
    let prefix: string;

    before(async () => {
      await startStage({ shards: 3, replicas: 2 });
      const { shards, slots } = await stage.client.topology();
      const alive = shards.filter(({ nodes }) => !nodes.includes(3));
      expect(alive).to.have.length(1);
      prefix = prefixOf(slots.find(({ shardId }) => shardId === alive[0]?.shardId)?.first ?? 0);
      await cluster.kill(3);
      await stage.programs.waitFor('loss of two shards', async () =>
        (await cluster.statuses()).every(({ groups }) =>
          groups.some(({ groupId, leaderNode }) => groupId > 0 && !leaderNode),
        ),
      );
    });
    after(stopStage);

    it('D221: count exactly in the remaining shard', async () => {
      await new Counters(stage, prefix).countTo(isFullSize ? increments : burstLength);
    });

    it('take both branches of a transaction, and decode an error, in Python', function () {
      const [python] = commands.python('counter');
      // This test needs the Python package grpcio-status.
      if (spawnSync(python, ['-c', 'import grpc_status']).status !== 0) return this.skip();
      for (const [key, owner, expected] of [
        [`${prefix}name`, 'a', 'claimed'],
        [`${prefix}name`, 'b', 'taken by a'],
        ['', 'c', 'KV_INVALID'],
      ] as const) {
        const [command, ...args] = network.wrapClient([python, 'claim.py', key, owner]);
        const { stdout, stderr } = spawnSync(command, args, { cwd: directory, encoding: 'utf8' });
        expect(stdout, stderr).to.equal(`${expected}\n`);
      }
    });

    itAtFullSize(
      'D404: count exactly through 1,500 channels, each of which watches the health of the nodes',
      async () => {
        const [python] = commands.python('counter');
        const script = join(projectRoot, 'test/processes/compat/grpc-guide/many-channels.py');
        const program = stage.programs.start(network.wrapClient([python, script, prefix, '1500']));
        await stage.programs.waitForLastLine('1500', [program]);
        expect(new Set(program.lines).size).to.equal(1500);
        await stage.programs.waitFor('connection per channel', async () => {
          const metrics = await (await fetchFrom(1, '/metrics')).text();
          return Number(/^quorate_client_connections (\d+)$/m.exec(metrics)?.[1]) >= 1500;
        });
      },
    );
  });
});
