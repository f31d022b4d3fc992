/** A source with restore points and its standby, on the real state machines. */
import { expect } from 'chai';
import type { Configuration } from '../../../src/backup/format/configuration.js';
import type { PromotionRequest } from '../../../src/backup/standby/promotion-goal.js';
import {
  Promotion,
  type PromotionOptions,
  type PromotionResult,
} from '../../../src/backup/standby/promotion.js';
import { noLimit, StandbySource, type Limit } from '../../../src/backup/standby/source.js';
import { StandbyApplier } from '../../../src/backup/standby/standby-applier.js';
import type { StandbyClient } from '../../../src/backup/standby/standby-records.js';
import { messageOf } from '../../../src/runtime/errors.js';
import { sourceIdentity, StandbyCluster } from '../../sim/standby/standby-cluster.js';
import { PointSite } from '../retention/point-site.js';

export function readFailure(work: Promise<unknown>): Promise<string> {
  return work.then(() => expect.fail('the call has succeeded'), messageOf);
}

export class StandbySite {
  readonly site = new PointSite();
  cluster = new StandbyCluster();
  readonly lines: string[] = [];
  /** The configurations that promotions have applied to a cluster that had not served. */
  readonly configured: (Configuration | undefined)[] = [];
  readonly notify = (line: string): unknown => this.lines.push(line);
  readonly agent = this.createApplier();

  /** Returns a standby that has copied the backup of point 1. The clock shows a day after that point. */
  static async start(): Promise<StandbySite> {
    const standby = new StandbySite();
    const { site } = standby;
    site.clock.wallOffsetMs = site.nowMs + 86_400_000;
    await site.put('{a}1', 'old').put('{b}1', 'old').put('{c}1', 'old').backup();
    await standby.follow();
    standby.lines.length = 0;
    return standby;
  }

  openSource({ repository } = this.site): StandbySource {
    return new StandbySource(repository, sourceIdentity);
  }

  createApplier(overrides: Partial<StandbyClient> = {}, site = this.site): StandbyApplier {
    const client = { ...this.cluster.client, ...overrides };
    return new StandbyApplier({ client, source: this.openSource(site), notify: this.notify });
  }

  /** Applies all targets within the limit, and returns the point that the standby has reached. */
  async follow(limit: Partial<Limit> = {}, applier = this.agent): Promise<number | undefined> {
    this.site.clock.jump(60_000);
    for (let targets = 0; targets < 12; targets++)
      if (!(await applier.advance(this.cluster.record, { ...noLimit, ...limit })))
        return this.cluster.record.applied?.point;
    return expect.fail(`the applier does not come to rest: ${this.lines.join('; ')}`);
  }

  /** Runs `standby promote`, by default with `--force`. */
  promote(
    request: PromotionRequest,
    overrides: Partial<StandbyClient> = {},
    options: Partial<PromotionOptions> = {},
  ): Promise<PromotionResult> {
    return new Promotion({
      client: { ...this.cluster.client, ...overrides },
      source: this.openSource(),
      request: { force: request.planned !== true, ...request },
      notify: this.notify,
      configure: (configuration, hasServed) => {
        if (!hasServed && request.dataOnly !== true) this.configured.push(configuration);
        return Promise.resolve();
      },
      ...options,
    }).run();
  }

  /** Returns the message of a refused promotion, which must have changed nothing. */
  async refuse(request: PromotionRequest, options?: Partial<PromotionOptions>): Promise<string> {
    const { cluster } = this;
    const before = [cluster.record, await cluster.readContent()];
    const message = await readFailure(this.promote(request, {}, options));
    expect([cluster.record, await cluster.readContent()]).to.deep.equal(before);
    return message;
  }

  async expectPoint(point: number): Promise<void> {
    const { target, applied } = this.cluster.record;
    expect([target?.point, applied?.id]).to.deep.equal([point, target?.id]);
    expect(await this.cluster.readContent()).to.deep.equal(this.site.contents.get(point));
  }

  /** Runs an agent that is killed at its first step for shard 2, and returns that step's request. */
  async interruptTarget(): Promise<() => Promise<unknown>> {
    const { client } = this.cluster;
    const late: Parameters<StandbyClient['stepMigration']>[0][] = [];
    const stepMigration: StandbyClient['stepMigration'] = (request) => {
      const { target, applied } = this.cluster.record;
      if (request.shardId === 1 || target?.id === applied?.id) return client.stepMigration(request);
      late.push(request);
      return Promise.reject(new Error('killed'));
    };
    const following = this.follow({}, this.createApplier({ stepMigration }));
    expect(await readFailure(following)).to.equal('killed');
    return () => Promise.all(late.map((request) => client.stepMigration(request)));
  }
}
