/** Builds the context of Redis commands for tests, which override only the members that they examine. */
import { AccessControl } from '../../../src/auth/access.js';
import { emptyPermissions } from '../../../src/auth/permissions.js';
import { ClusterFeatures, supportedClusterLevel } from '../../../src/config/level.js';
import { defaultLimits } from '../../../src/config/limits.js';
import { ClientRegistry } from '../../../src/resp/clients/client-registry.js';
import { SlowLog } from '../../../src/resp/clients/slow-log.js';
import { ConfigParameters } from '../../../src/resp/config/config-parameters.js';
import type { DispatchContext } from '../../../src/resp/execution/dispatch.js';
import { PubSubBroker } from '../../../src/resp/pubsub/broker.js';
import { KeyspaceNotifier } from '../../../src/resp/pubsub/keyspace-notifier.js';
import { ReplicaWaits } from '../../../src/resp/store/replica-waits.js';
import { ScanCursors } from '../../../src/resp/store/scan-cursors.js';
import { Tracker } from '../../../src/resp/tracking/tracker.js';
import { ReplyMemory } from '../../../src/router/memory/reply-memory.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { LatestValue } from '../../../src/runtime/latest-value.js';
import { slotOf } from '../../../src/slots/slot.js';
import { ManualClock } from '../../support/manual-clock.js';

export type TestContext = Omit<DispatchContext, 'client'>;

export function notTested(): never {
  throw new Error('not tested here');
}

/** Creates the cursors of a node that is alone in its cluster. */
export function createLoneCursors(): ScanCursors {
  return new ScanCursors({
    node: 1,
    listOtherNodes: () => [],
    fetchState: notTested,
  });
}

/** Creates a store whose reads and writes throw, unless they are overridden. */
export function createTestStore(
  overrides: Partial<TestContext['store']> = {},
): TestContext['store'] {
  return {
    slotOf,
    limits: defaultLimits,
    monotonicMs: () => 0,
    wallMs: () => 0,
    waitForTurn: () => Promise.resolve(),
    leads: () => false,
    read: notTested,
    readSnapshot: notTested,
    write: notTested,
    commitInOnePhase: notTested,
    scan: notTested,
    executeJob: notTested,
    ...overrides,
  };
}

/**
 * Creates the context of a plain port that orders commands by slot, at the latest cluster level. Access
 * control, notifications and flushes are off, and time stands still.
 */
export function createTestContext(overrides: Partial<TestContext> = {}): TestContext {
  const { broker = new PubSubBroker(() => undefined), parameters = new ConfigParameters() } =
    overrides;
  const clock = new ManualClock();
  let lastClientId = 0;
  return {
    store: createTestStore(),
    features: ClusterFeatures.at(supportedClusterLevel),
    defaultDatabase: 0,
    plainOrder: 'slot',
    broker,
    parameters,
    notifier: new KeyspaceNotifier({
      broker,
      atEndOfTick: setImmediate,
      storeFlags: () => Promise.resolve(),
    }),
    tracker: new Tracker({ tableBytesMax: MiB, watchAllKeys: notTested }),
    replyMemory: new ReplyMemory(1024 * MiB, clock),
    scanCursors: createLoneCursors(),
    clients: new ClientRegistry(() => ++lastClientId),
    slowLog: new SlowLog(parameters),
    keySampler: { drawWeight: () => 0, add: notTested },
    replicaWaits: new ReplicaWaits({ clock, listShards: () => [], fetchReplication: notTested }),
    accessControl: new AccessControl({
      permissions: () => emptyPermissions,
      isCurrent: () => true,
      identify: () => undefined,
      isInsecure: true,
      wallMs: () => 0,
      onDenied: notTested,
    }),
    findRefusal: () => undefined,
    isFlushEnabled: false,
    // No slot is flushed as a whole, so a flush scans and deletes the keys.
    flushSlots: () => Promise.resolve([]),
    flushFences: { run: (_, flush) => flush() },
    countKeys: () => Promise.resolve(0),
    keyCount: new LatestValue(clock, () => Promise.resolve([])),
    info: () => ({}),
    wallMs: () => 0,
    startCommands: () => () => 0,
    onArityError: () => undefined,
    resetStats: () => undefined,
    ...overrides,
  };
}
