/** Implements `quorate standby promote`. */
import type { StandbyInfo, StandbyTarget } from '../../../proto/messages.js';
import type { Configuration } from '../../backup/format/configuration.js';
import { requireStandby } from '../../backup/standby/agent.js';
import {
  chooseGoal,
  readPointDetails,
  type PromotionRequest,
} from '../../backup/standby/promotion-goal.js';
import { describePoint, Promotion, type PointDetails } from '../../backup/standby/promotion.js';
import { StandbySource } from '../../backup/standby/source.js';
import type { QuorateClient } from '../../client/index.js';
import { parseTime } from '../backup/parse-time.js';
import {
  applyConfiguration,
  confirmPermissions,
  type ConfigurationFlags,
} from '../backup/new-cluster.js';
import { openRepository } from '../backup/repository-commands.js';
import { parseInteger, withClient, type ClientFlags } from '../options.js';
import { formatDuration, printJson } from '../output.js';

export interface PromoteFlags extends ClientFlags, ConfigurationFlags {
  readonly planned?: boolean;
  readonly force?: boolean;
  readonly at?: string;
  readonly point?: string;
}

export async function runPromote(path: string, flags: PromoteFlags): Promise<void> {
  const atMs = flags.at === undefined ? undefined : parseTime(flags.at);
  const point =
    flags.point === undefined
      ? undefined
      : parseInteger('--point', flags.point, 1, Number.MAX_SAFE_INTEGER);
  const repository = await openRepository(path);
  await withClient(flags, async (client) => {
    const topology = await client.topology();
    const record = requireStandby(topology);
    const source = new StandbySource(repository, record.source);
    const target = await promote(client, source, record, { ...flags, atMs, point });
    const gap = atMs === undefined ? undefined : { gapMs: atMs - target.takenMs };
    if (gap !== undefined)
      console.error(
        `point ${target.point} lacks the writes of the ${formatDuration(gap.gapMs)} before ${flags.at ?? ''}`,
      );
    const takenAt = new Date(target.takenMs).toISOString();
    if (flags.output === 'json')
      printJson({ clusterId: topology.clusterId, point: target.point, takenAt, ...gap });
    else console.log(`promoted at point ${describePoint(target)}`);
    console.error('the old primary is not stopped by this command: keep clients away from it');
  });
}

async function promote(
  client: QuorateClient,
  source: StandbySource,
  record: StandbyInfo,
  request: PromotionRequest & ClientFlags & ConfigurationFlags,
): Promise<StandbyTarget> {
  const hasServed = record.state === 'promoted';
  const readDetails = (target: StandbyTarget): Promise<PointDetails> =>
    readPointDetails(source, target, request);
  const configure = async (configuration: Configuration | undefined): Promise<void> => {
    await confirmPermissions(client, request, configuration);
    if (configuration !== undefined && request.dataOnly !== true)
      await applyConfiguration(client, configuration, request, hasServed);
  };
  const promotion = new Promotion({
    client,
    source,
    readDetails,
    configure,
    notify: console.error,
  });
  const target = await promotion.run(await chooseGoal(source, record, request));
  if (hasServed && request.withTokens === true)
    await configure((await readDetails(target)).configuration);
  return target;
}
