/** Redis jobs of the plain port on the three shards of the transaction tests' world. */
import { allPermissions, type UserPermissions } from '../../../src/auth/access.js';
import { defaultLimits } from '../../../src/config/limits.js';
import { buildJobRequest } from '../../../src/resp/execution/build-job.js';
import { attachSession } from '../../../src/resp/execution/job-sessions.js';
import { createKeyLister } from '../../../src/resp/execution/round-listing.js';
import type { SlotJob } from '../../../src/resp/execution/slot-job.js';
import { encodeReply, type Reply } from '../../../src/resp/protocol/reply.js';
import { PubSubBroker } from '../../../src/resp/pubsub/broker.js';
import { KeyspaceNotifier } from '../../../src/resp/pubsub/keyspace-notifier.js';
import { stopwatch } from '../../../src/resp/scripts/lua-interpreter.js';
import { Call } from '../../../src/shard/base/call.js';
import {
  RedisRoundExecutor,
  type RedisRoundJob,
} from '../../../src/shard/transactions/redis/redis-round-executor.js';
import type { Router } from '../../../src/router/router.js';
import { findScanStart } from '../../../src/shard/reads/scan-cursor.js';
import type { RoundRunner } from '../../../src/shard/transactions/job.js';
import { noKey } from '../../../src/slots/slot.js';
import { findFirstOwner, type World } from '../../shard/transactions/world.js';
import { parse, type RedisValue } from '../../support/redis-client.js';
import { createSeededRandom } from '../../support/seeded-random.js';
import { createLoneCursors, createTestContext } from './command-context.js';

/** A command as its words, or as a line that is split at spaces. */
export type CommandText = string | readonly (string | number)[];

/**
 * Stops the real time of scripts during the current suite. On a busy machine, a script would
 * otherwise move to the worker thread, and the world's manual clock would time out its round meanwhile.
 */
export function freezeScriptTime(): void {
  const { monotonicMs } = stopwatch;
  before(() => Object.assign(stopwatch, { monotonicMs: () => 0 }));
  after(() => Object.assign(stopwatch, { monotonicMs }));
}

export class WorldRedis {
  /** The messages that jobs have sent, as `channel payload`. */
  readonly messages: string[] = [];
  permissions: UserPermissions = allPermissions;
  readonly notifier: KeyspaceNotifier;
  /** A listing calls this before each request for a page, and waits for the result. */
  beforeScan: (shard: number) => Promise<void> | undefined = () => undefined;
  private readonly scanCursors = createLoneCursors();
  private readonly world: World;
  private readonly executor: RedisRoundExecutor;
  private readonly broker = new PubSubBroker(({ channel, payload }) =>
    this.messages.push(`${String(channel)} ${String(payload)}`),
  );

  constructor(world: World) {
    const atEndOfTick = world.clock.atEndOfTick.bind(world.clock);
    this.world = world;
    const scan: Router['scan'] = ({ page, call }, done) => {
      const owner = findFirstOwner(findScanStart(page).slot);
      const send = (): void => world.leader(owner).shard.scan(page, call, done);
      if (this.beforeScan(owner)?.then(send) === undefined) send();
    };
    const listKeys = createKeyLister({ scan, mapVersion: () => 1 }, world.clock);
    this.executor = new RedisRoundExecutor({ random: createSeededRandom(), atEndOfTick, listKeys });
    const storeFlags = (): Promise<void> => Promise.resolve();
    this.notifier = new KeyspaceNotifier({ broker: this.broker, atEndOfTick, storeFlags });
  }

  /** Submits one job, by default to the coordinator of its first key. */
  submit(
    lines: readonly CommandText[],
    fields: Partial<SlotJob> = {},
    runner?: RoundRunner,
  ): Promise<RedisValue[]> {
    const { world, broker, notifier, scanCursors } = this;
    const commands = lines.map((line) =>
      (typeof line === 'string' ? line.split(' ') : line).map((word) => Buffer.from(String(word))),
    );
    const plainPort = { allowsAnyKeys: true, defaultDatabase: 0 };
    const built = buildJobRequest({ commands, version: 2, plainPort, ...fields }, defaultLimits, {
      host: createTestContext({ features: world.features, broker, notifier, scanCursors }),
      getPermissions: () => this.permissions,
    });
    const { job, isRead, growsData } = fields.session
      ? attachSession(built, fields.session, 2)
      : built;
    const { shard } = world.leader(world.link.locate(job.keys[0] ?? noKey)?.shard ?? 0);
    const decode = (reply: Reply): RedisValue =>
      parse(encodeReply(reply, 2).toString('latin1'), 0)?.value ?? null;
    return new Promise((resolve, reject) => {
      const roundJob: RedisRoundJob = {
        job,
        growsData,
        keys: job.keys,
        valueKeys: job.listValueKeys?.(),
        loadsKeys: job.loadsKeys === true,
        isReadOnly: isRead,
        call: new Call(),
        resolve: (replies) => resolve((replies as Reply[]).map(decode)),
        reject,
      };
      (runner ?? shard.transactions).submit(roundJob, this.executor);
    });
  }

  /** Runs the commands as one job, and returns their replies. */
  run(...lines: readonly CommandText[]): Promise<RedisValue[]> {
    return this.world.resolve(this.submit(lines));
  }
}
