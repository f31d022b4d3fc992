/** Tests how a planned promotion closes the primary, which point it waits for, and how the primary is reopened. */
import { expect } from 'chai';
import { buildOperatorReply } from '../../../src/api/services/admin-service.js';
import type { PointSlot } from '../../../src/backup/format/slot-table.js';
import { hasReached } from '../../../src/backup/standby/primary-cut.js';
import {
  Primary,
  type PrimaryAccess,
  type StandbyAccess,
} from '../../../src/backup/standby/primary.js';
import type { StandbyClient } from '../../../src/backup/standby/standby-records.js';
import { readPrimaryCredentials } from '../../../src/cli/standby/primary-access.js';
import { supportedClusterLevel } from '../../../src/config/level.js';
import { applyCommand } from '../../../src/meta/commands/apply-command.js';
import { parseMetaCommand } from '../../../src/meta/commands/schema.js';
import type { Topology } from '../../../src/meta/topology/topology.js';
import { invalid } from '../../../src/runtime/errors.js';
import { slotCount, slotOf } from '../../../src/slots/slot.js';
import { clusterOf } from '../../meta/clusters.js';
import { sourceIdentity } from '../../sim/standby/standby-cluster.js';
import type { PointSite } from '../retention/point-site.js';
import { readFailure, StandbySite } from './standby-site.js';

const logTimeMs = 5000;

/** Applies a command to the topology of a cluster, with the real state machine. */
function change(
  cluster: { topology: Topology },
  fields: object,
): ReturnType<StandbyAccess['changeCluster']> {
  const { topology, result } = applyCommand(cluster.topology, {
    command: parseMetaCommand(fields, 1),
  });
  if (result.kind === 'refused') return Promise.reject(invalid(result.message));
  cluster.topology = topology;
  return Promise.resolve({ version: result.version, changed: result.changed, issued: '{}' });
}

/** A primary with the real metadata commands. Its cut has the writes of the site. */
class FakePrimary {
  topology = clusterOf(3, { shards: 2, level: supportedClusterLevel });
  identity = sourceIdentity;
  /** The log of the site's only shard ends at this index. */
  index = 0;
  readonly closedShards = new Set<number>();
  /** The shards that were closed when the last cut was taken. */
  closedAtCut: readonly number[] = [];
  readonly access: PrimaryAccess;

  constructor(site: PointSite) {
    this.access = {
      topology: () =>
        Promise.resolve({ ...buildOperatorReply(this.topology), identity: this.identity }),
      changeCluster: (command) => change(this, command),
      logClosure: ({ shardId }) => {
        const closed = this.topology.closure !== undefined;
        this.closedShards[closed ? 'add' : 'delete'](shardId);
        return Promise.resolve({ closed });
      },
      takeCut: () => {
        this.closedAtCut = [...this.closedShards];
        const shards = [{ shard: 1, index: this.index, generation: 0, logTimeMs }];
        return Promise.resolve({ shards, slots: [] });
      },
      readConfiguration: () => Promise.resolve(site.configuration),
    };
  }
}

describe('a planned promotion', () => {
  type Step = () => unknown;
  let standby: StandbySite;
  let site: PointSite;
  let fake: FakePrimary;

  beforeEach(async () => {
    standby = await StandbySite.start();
    ({ site } = standby);
    fake = new FakePrimary(site);
  });

  /** Runs one step in each second, and then lets time pass until the command has ended. */
  async function runDuring<T>(command: Promise<T>, steps: readonly Step[]): Promise<T> {
    const progress = { hasEnded: false };
    const end = (): unknown => (progress.hasEnded = true);
    command.then(end, end);
    for (let n = 0; !progress.hasEnded; n++) {
      await site.clock.settle();
      await steps[n]?.();
      site.clock.jump(1000);
    }
    return command;
  }
  const point = (): Promise<unknown> => site.point();
  const connect = (overrides: Partial<PrimaryAccess> = {}): { primary: Primary } => ({
    primary: new Primary({ ...fake.access, ...overrides }),
  });
  const promoteDuring = async (
    steps: readonly Step[],
    overrides: Partial<StandbyClient> = {},
    options = connect(),
  ): Promise<number> =>
    (await runDuring(standby.promote({ planned: true }, overrides, options), steps)).state.point;
  const refuseDuring = (steps: readonly Step[], options = connect()): Promise<string> =>
    runDuring(standby.refuse({ planned: true }, options), steps);
  const reopen = (force = false, overrides: Partial<StandbyAccess> = {}): Promise<boolean> => {
    const { cluster, notify: warn } = standby;
    const changeCluster = (command: object): ReturnType<typeof change> => change(cluster, command);
    const access = { topology: cluster.client.topology, changeCluster, ...overrides };
    return connect().primary.reopen(access, { force, warn });
  };
  const killed = (): Promise<never> => Promise.reject(new Error('killed'));

  it('D874: takes its cut once every shard is closed, and leaves the primary closed', async () => {
    expect(await promoteDuring([point, point])).to.equal(3);
    expect(fake.closedAtCut).to.have.members([1, 2]);
    expect(fake.topology.closure?.standby).to.equal(
      (await standby.cluster.client.topology()).identity,
    );
  });

  it('D737: takes the second new point', async () => {
    expect(await promoteDuring([point, () => undefined, point])).to.equal(3);
  });

  it('D782: waits for the end of the log, whatever the clocks say', async () => {
    fake.index = 4;
    const last = (): unknown => site.put('{a}1', 'last').point();
    expect(await promoteDuring([point, point, point, point, point, point, last])).to.equal(8);
    await standby.expectPoint(8);
  });

  it('D875: waits for a point with the last change of users', async () => {
    const configuration = { ...site.configuration, users: [{ name: 'ann', roles: [] }] };
    const options = connect({ readConfiguration: () => Promise.resolve(configuration) });
    const catchUp = (): unknown => Object.assign(site, { configuration }).point();
    expect(await promoteDuring([point, point, point, catchUp], {}, options)).to.equal(5);
    expect(standby.configured).to.deep.equal([configuration]);
  });

  it('D782: compares change numbers across splits, merges and pins, and never two generations', async () => {
    const state = await site.log.readState(1);
    const slot = state.slots.get(slotOf(Buffer.from('a'))) as PointSlot;
    const position = { shard: 1, index: 3, generation: 0, logTimeMs };
    const reaches = (shard: object, changed: object): boolean =>
      hasReached(state, {
        shards: [{ ...position, ...shard }],
        slots: [slot, { ...slot, ...changed }],
      });
    const [later, other] = [{ change: slot.change + 1 }, { shard: 2, index: 99 }];
    const pin = { slot: slotCount, pin: { key: btoa('{a}1'), isPrefix: false } };
    expect([reaches({}, {}), reaches(other, {}), reaches({}, pin)]).not.to.include(false);
    expect([
      reaches({ index: 4 }, {}),
      reaches({ index: 1, generation: 1 }, {}),
      reaches(other, later),
      reaches(other, { ...pin, ...later }),
    ]).not.to.include(true);
  });

  it('waits for the backup after a restart of the log', async () => {
    const restart = (): Promise<unknown> => site.restart().point();
    expect(await promoteDuring([point, restart, point, () => site.backup()])).to.equal(5);
  });

  it('advises no loss if the location is empty or not named', async () => {
    site.store.files.clear();
    for (const options of [{}, { source: undefined }])
      expect(await standby.refuse({ planned: true }, options)).not.to.match(/--force|--point \d/);
  });

  describe('leaves the primary open', () => {
    afterEach(() => expect([fake.topology.closure, fake.closedShards.size]).to.eql([undefined, 0]));

    it('without --primary, and with that of another cluster', async () => {
      expect(await standby.refuse({ planned: true })).to.match(/add --primary .* upgrade steps/);
      fake.identity = 'other/1';
      expect(await refuseDuring([])).to.include('--primary names another cluster (other/1)');
    });

    for (const side of ['primary', 'standby'] as const)
      it(`if the ${side} is below level 9`, async () => {
        const cluster = side === 'primary' ? fake : standby.cluster;
        cluster.topology = { ...cluster.topology, level: 8 };
        expect(await refuseDuring([point])).to.match(
          new RegExp(`at the ${side} needs cluster level 9.*quorate cluster upgrade`),
        );
      });

    it('if no point arrives, or its user may not take cuts', async () => {
      expect(await refuseDuring([])).to.include('no new point has arrived');
      expect(await refuseDuring([point], connect({ readConfiguration: killed }))).to.equal(
        'killed',
      );
    });

    it('in a dry run', async () => {
      const promotion = standby.promote({ planned: true, dryRun: true }, {}, connect());
      expect((await runDuring(promotion, [point, point])).state.point).to.equal(3);
    });
  });

  describe('that is interrupted', () => {
    for (const step of ['logClosure', 'takeCut'] as const) {
      it(`at ${step} is finished by the same command`, async () => {
        const options = connect({ [step]: killed });
        expect(await refuseDuring([point], options)).to.equal('killed');
        expect(options.primary.mayBeClosed).to.equal(true);
        expect(await promoteDuring([point, point])).to.equal(4);
        expect(fake.closedAtCut).to.have.members([1, 2]);
      });

      it(`at ${step} is abandoned by reopening, and can be made later`, async () => {
        await refuseDuring([point], connect({ [step]: killed }));
        expect([await reopen(), await reopen()]).to.eql([true, false]);
        expect([fake.topology.closure, fake.closedShards.size]).to.eql([undefined, 0]);
        expect(await promoteDuring([point, point])).to.equal(4);
      });
    }

    it('after its commit point is repeated without the primary', async () => {
      await promoteDuring([point, point]);
      const options = connect({ topology: killed });
      expect(await standby.promote({ planned: true }, {}, options)).to.have.property('promotedMs');
    });
  });

  describe('and a reopening', () => {
    it('D876: do not both succeed if the reopening comes just before the commit point', async () => {
      const promoteStandby: StandbyClient['promoteStandby'] = async (request) => {
        await reopen();
        return standby.cluster.client.promoteStandby(request);
      };
      expect(await readFailure(promoteDuring([point, point], { promoteStandby }))).to.include(
        'has cancelled',
      );
      expect([standby.cluster.record.state, fake.closedShards.size]).to.eql(['following', 0]);
    });

    it('D876: do not both succeed if the promotion begins just after the cancellation', async () => {
      await refuseDuring([point], connect({ takeCut: killed }));
      const changeCluster: StandbyAccess['changeCluster'] = async (command) => {
        const reply = await change(standby.cluster, command);
        await promoteDuring([point, point]);
        return reply;
      };
      expect(await readFailure(reopen(false, { changeCluster }))).to.include('has just closed');
      expect([standby.cluster.record.state, fake.closedShards.size]).to.eql(['promoted', 2]);
    });

    it('D876: need --force once the promotion has begun, or without the right standby', async () => {
      await promoteDuring([point, point]);
      expect(await readFailure(reopen())).to.match(/has finished.*stays closed.*--force/);
      expect(await readFailure(reopen(false, { topology: killed }))).to.match(/killed.*--force/);
      expect(await readFailure(reopen(false, fake.access))).to.include('--endpoints names another');
      expect(fake.closedShards.size).to.equal(2);
      expect([await reopen(true), fake.closedShards.size]).to.eql([true, 0]);
      expect(standby.lines.at(-1)).to.match(/^warning: cannot cancel/);
    });

    it('D876: do not both succeed if --force has not reached the standby', async () => {
      const steps = [point, () => reopen(true, { topology: killed }), point];
      expect(await readFailure(promoteDuring(steps))).to.include('has cancelled');
      expect(standby.cluster.record.state).to.equal('following');
    });
  });

  describe('that has closed the primary', () => {
    beforeEach(() => change(fake, { kind: 'closeCluster', standby: 'other/1' }));

    it('D876: keeps a second standby from being promoted', async () => {
      expect(await refuseDuring([point])).to.include('closed for another standby, other/1');
      expect(await readFailure(connect().primary.close('dr/1'))).to.include('already closed');
    });

    it('D875: fixes its settings, users and shards until it is reopened', async () => {
      const commands = [
        { kind: 'setSetting', name: 'repairsMax', value: 7 },
        { kind: 'setUser', name: 'ann', roles: [] },
        { kind: 'createShard', replication: 3 },
      ];
      for (const command of commands)
        expect(await readFailure(change(fake, command))).to.include('is closed for the promotion');
      await reopen(true);
      for (const command of commands) expect((await change(fake, command)).changed).to.equal(true);
    });
  });

  it("uses the standby's certificates by default, and never its token", () => {
    const base = { endpoints: '', timeout: '1s', output: 'table' } as const;
    const flags = { ...base, tls: 'dr', tlsName: 'n', authToken: 'secret' };
    expect(readPrimaryCredentials(flags)).to.eql({ tls: 'dr', tlsName: 'n' });
    expect(readPrimaryCredentials({ ...flags, primaryTls: false })).to.eql({});
    const own = { ...flags, primaryTls: 'p', primaryAuthToken: 't' };
    expect(readPrimaryCredentials(own)).to.eql({ tls: 'p', tlsName: 'n', token: 't' });
  });
});
