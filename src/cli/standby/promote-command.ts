/** Implements `quorate standby promote`. */
import type { Configuration } from '../../backup/format/configuration.js';
import { retryCall, withCallRetries } from '../../backup/restoring/call-retries.js';
import { requireStandby } from '../../backup/standby/agent.js';
import { isExact, type PromotionRequest } from '../../backup/standby/promotion-goal.js';
import { Promotion, type PromotionResult } from '../../backup/standby/promotion.js';
import { StandbySource } from '../../backup/standby/source.js';
import type { StandbyClient } from '../../backup/standby/standby-records.js';
import { describeState } from '../../backup/standby/targets.js';
import type { QuorateClient } from '../../client/index.js';
import { checkClock, type ClockFlags } from '../backup/check-clock.js';
import { parseStateFlags, type StateFlags } from '../backup/choose-state.js';
import {
  applyConfiguration,
  confirmPermissions,
  reportedRetries,
  type ConfigurationFlags,
} from '../backup/new-cluster.js';
import { openRepository } from '../backup/repository-commands.js';
import { parseEndpoints, withClient, type ClientFlags } from '../options.js';
import { printJson, UsageError } from '../output.js';
import { withPrimary, type PrimaryFlags } from './primary-access.js';

export type PromoteFlags = ClientFlags &
  ClockFlags &
  ConfigurationFlags &
  PrimaryFlags &
  StateFlags &
  Omit<PromotionRequest, keyof StateFlags>;

const closedAdvice =
  'the primary may still be closed: repeat this command to finish the move, or abandon it with quorate standby reopen';

export async function runPromote(path: string | undefined, flags: PromoteFlags): Promise<void> {
  const { at, point } = parseStateFlags(flags);
  const request = { ...flags, at, point };
  if (flags.rewind === true && !isExact(request))
    throw new UsageError('--rewind needs --at or --point');
  if (flags.primary !== undefined && flags.planned !== true)
    throw new UsageError('--primary needs --planned');
  const repository = path === undefined ? undefined : await openRepository(path);
  await withClient(flags, async (client) => {
    const topology = await client.topology();
    const record = requireStandby(topology);
    if (record.state !== 'promoted') {
      const takenMs = record.applied?.takenMs ?? 0;
      await checkClock(client, { ...flags, endpoints: parseEndpoints(flags.endpoints), takenMs });
    }
    const source = repository && new StandbySource(repository, record.source);
    const configure = async (
      saved: Configuration | undefined,
      hasServed: boolean,
    ): Promise<void> => {
      await confirmPermissions(client, flags, saved);
      if (saved !== undefined && flags.dataOnly !== true)
        await applyConfiguration(client, saved, flags, hasServed);
    };
    const needsTokens = flags.withTokens === true;
    const options = { source, request, configure, needsTokens, notify: console.error };
    const result = await withPrimary(flags, (primary) =>
      new Promotion({ ...options, client: withRetries(client), primary })
        .run()
        .catch((error: unknown) => {
          if (primary?.mayBeClosed === true) console.error(closedAdvice);
          throw error;
        }),
    );
    if (flags.output === 'json') printResult(topology.clusterId, result, request);
    else console.log(describeResult(result, request));
    if (flags.dryRun === true) return;
    console.error(
      flags.planned === true
        ? 'move the clients to this cluster, and then stop the old primary'
        : 'the old primary is not stopped by this command: keep clients away from it',
    );
  });
}

/** Every call of a promotion is idempotent, so it may be repeated after a missed deadline. */
function withRetries(client: QuorateClient): StandbyClient {
  const { topology, stepMigration } = withCallRetries(client, reportedRetries);
  return {
    topology,
    stepMigration,
    updateStandby: (request) => retryCall(() => client.updateStandby(request), reportedRetries),
    promoteStandby: (request) => retryCall(() => client.promoteStandby(request), reportedRetries),
    standbyDetails: () => retryCall(() => client.standbyDetails(), reportedRetries),
  };
}

function describeResult(
  { state, promotedMs }: PromotionResult,
  { dryRun }: PromotionRequest,
): string {
  if (promotedMs !== undefined)
    return `promoted at ${describeState(state)}; the cluster was already promoted on ${new Date(promotedMs).toISOString()}`;
  return `${dryRun === true ? 'would be promoted' : 'promoted'} at ${describeState(state)}`;
}

function printResult(
  clusterId: string,
  { state: { point, backup, takenMs }, promotedMs }: PromotionResult,
  { at, dryRun }: PromotionRequest,
): void {
  printJson({
    clusterId,
    point,
    takenAt: new Date(takenMs).toISOString(),
    ...(point === 0 && { backup }),
    ...(at && { gapMs: at.ms - takenMs }),
    ...(promotedMs !== undefined && { alreadyPromotedAt: new Date(promotedMs).toISOString() }),
    ...(dryRun === true && { dryRun }),
  });
}
