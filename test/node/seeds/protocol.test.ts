import { expect } from 'chai';
import { loadConfig, type Config } from '../../../src/config/config.js';
import { nextSeedStep, type SeedAnswer, type SeedStep } from '../../../src/node/seeds/protocol.js';
import { buildReport, emptySeedRecord, type NodeReport } from '../../../src/node/seeds/report.js';

type Flags = Readonly<Record<string, string>>;
type Seed = { readonly config: Config; readonly report: NodeReport };

function createSeed(at: number, flags: Flags = {}, changes: Partial<NodeReport> = {}): Seed {
  const common = { clusterId: 'prod', dataDirectory: 'd', seeds: 'q0,q1,q2', bootstrap: 'true' };
  const config = loadConfig({
    flags: { ...common, advertiseHost: `q${at}`, ...flags },
    environment: {},
    file: undefined,
  });
  const state = { directoryId: Buffer.alloc(16, at), identity: '', nodeId: 0 };
  const report = buildReport(config, { ...state, record: emptySeedRecord });
  return { config, report: { ...report, ...changes } };
}

/** A seed that is missing from `seeds` is silent. */
function decide(own: Seed, seeds: readonly (Seed | undefined)[]): SeedStep {
  const answers = own.config.seeds.map((address, at): SeedAnswer => {
    const report = seeds[at]?.report;
    if (report === undefined) return { kind: 'silent', address, reason: 'refused' };
    return { kind: 'report', address, report };
  });
  return nextSeedStep({ config: own.config, own: own.report, answers });
}

const toReason = (step: SeedStep): string => (step.kind === 'wait' ? step.reason : step.kind);

describe('the bootstrap protocol', () => {
  const [a, b, c] = [createSeed(0), createSeed(1), createSeed(2)];
  const founders = [a, b, c].map(({ report }) => report.node);
  const accepted = (at: number): Seed => createSeed(at, {}, { founders });
  const member = (at: number, identity: string): Seed =>
    createSeed(at, {}, { identity, nodeId: at + 1 });

  it('lets only the first seed propose the list', () => {
    expect(decide(a, [a, b, c])).to.deep.equal({ kind: 'accept', founders });
    expect(toReason(decide(b, [a, b, c]))).to.include('waiting for the first seed, q0:7400');
  });

  const obstacles: readonly (readonly [string, Seed | undefined, string])[] = [
    ['is silent', undefined, 'q2:7400 does not answer: refused'],
    ['has another cluster id', createSeed(2, { clusterId: 'test' }), "'test', not 'prod'"],
    ['has other shards', createSeed(2, { bootstrapShards: '4' }), '--bootstrap-shards 4'],
    ['has the seeds in another order', createSeed(2, { seeds: 'q2,q1,q0' }), 'make them equal'],
    ['lacks --bootstrap', createSeed(2, { bootstrap: 'false' }), 'make them equal'],
    [
      'expects a cluster',
      createSeed(2, { expectCluster: 'prod/0123456789ab' }),
      '--expect-cluster',
    ],
    ['advertises another name', createSeed(2, { advertiseHost: 'x' }), 'advertises x:7400'],
    ['has a node id', createSeed(2, {}, { nodeId: 3 }), 'q2:7400 is not empty'],
  ];
  for (const [what, third, reason] of obstacles)
    it(`D92: proposes nothing, and says why, if a seed ${what}`, () => {
      expect(toReason(decide(a, [a, b, third]))).to.include(reason);
    });

  it('proposes no list that init would reject', () => {
    const onOneHost = [0, 1, 2].map((at) => createSeed(at, { labels: 'host=h' }));
    expect(toReason(decide(onOneHost[0] ?? a, onOneHost))).to.include('needs 3 hosts');
    const copy = createSeed(2, {}, { node: { ...c.report.node, directoryId: '00'.repeat(16) } });
    expect(toReason(decide(a, [a, b, copy]))).to.include('never a copy');
  });

  it('D92: starts only when every seed has accepted the list, or one founder has seen that', () => {
    const own = accepted(1);
    expect(toReason(decide(own, [accepted(0), own, c]))).to.include('waiting for all seeds');
    expect(toReason(decide(own, [accepted(0), own]))).to.include('q2:7400 does not answer');
    const start = { kind: 'start', nodeId: 2 };
    expect(decide(own, [accepted(0), own, accepted(2)])).to.deep.equal(start);
    expect(decide(own, [createSeed(0, {}, { founders, hasStarted: true }), own])).to.deep.equal(
      start,
    );
  });

  it('names the earlier list if --seeds has changed during the bootstrap', () => {
    const own = createSeed(0, { seeds: 'q0,q1' }, { founders });
    expect(toReason(decide(own, [own, b]))).to.include(
      'began with --seeds q0:7400,q1:7400,q2:7400',
    );
  });

  it('joins through the seeds that have a cluster, even if the others are silent or empty', () => {
    const step = decide(a, [a, undefined, member(2, 'prod/1')]);
    expect(step).to.deep.equal({ kind: 'join', addresses: ['q2:7400'] });
  });

  it('lets a node that is no seed wait for the cluster, and accept no list', () => {
    const step = decide(createSeed(3), [accepted(0), b, c]);
    expect(toReason(step)).to.include('this node (q3:7400) is not in --seeds');
  });

  it('D94: joins one of two clusters only if --expect-cluster names it', () => {
    const [one, two] = [member(1, 'prod/0123456789ab'), member(2, 'prod/ba9876543210')];
    expect(toReason(decide(a, [a, one, two]))).to.include('belong to different clusters');
    const own = createSeed(0, { expectCluster: 'prod/ba9876543210' });
    expect(decide(own, [own, one, two])).to.deep.equal({ kind: 'join', addresses: ['q2:7400'] });
    expect(toReason(decide(own, [own, one]))).to.include('no seed belongs to cluster prod/ba98');
  });

  it('D94: never bootstraps with --expect-cluster', () => {
    const own = createSeed(0, { seeds: 'q0', expectCluster: 'prod/0123456789ab' });
    expect(toReason(decide(own, [own]))).to.include('no seed belongs to cluster');
  });
});
