/** Implements `quorate standby follow`. */
import type { StandbyInfo, StandbyTarget } from '../../../proto/messages.js';
import type { BackupRepository } from '../../backup/format/repository.js';
import { openStandby, StandbyAgent } from '../../backup/standby/agent.js';
import { describeState } from '../../backup/standby/targets.js';
import { StandbySource } from '../../backup/standby/source.js';
import { KvError, type QuorateClient } from '../../client/index.js';
import { processClock } from '../../runtime/clock.js';
import { retry } from '../../runtime/retry.js';
import { sleep } from '../../runtime/waits.js';
import { withAbortOnSignal } from '../backup/create-command.js';
import { enablePermissions, parseLayout, type LayoutFlags } from '../backup/new-cluster.js';
import { openRepository } from '../backup/repository-commands.js';
import { dayMs, parseDurationMs } from '../duration.js';
import { withClient } from '../options.js';
import { formatDuration, printJson } from '../output.js';
import { treatOutputAsLog } from '../service-output.js';
import { endWithSignal } from '../../runtime/signals.js';

export const delaySecondsMax = 30 * 86_400;
const startRetryMs = 1000;
/** These errors mean that the nodes may still be starting. */
const transientCodes = ['KV_UNAVAILABLE', 'KV_DEADLINE', 'KV_NOT_LEADER', 'KV_UNKNOWN_OUTCOME'];

export interface FollowFlags extends LayoutFlags {
  readonly delay?: string;
  readonly resume?: boolean;
  readonly idleAfterPromotion?: boolean;
}

export async function runFollow(path: string, flags: FollowFlags): Promise<void> {
  const limits = { unit: 's', min: 0, max: delaySecondsMax } as const;
  const delayMs =
    flags.delay === undefined ? undefined : parseDurationMs('--delay', flags.delay, limits);
  // With JSON output, standard output has one object for each applied point, and nothing else.
  const log = flags.output === 'json' ? console.error : console.log;
  const onApplied = (target: StandbyTarget): void => {
    const { point, takenMs, backup } = target;
    if (flags.output !== 'json') log(`applied ${describeState(target)}`);
    else
      printJson({
        point,
        takenAt: new Date(takenMs).toISOString(),
        ...(backup !== '' && { backup }),
      });
  };
  treatOutputAsLog();
  let hangup: NodeJS.Signals | undefined;
  process.once('SIGHUP', (signal) => (hangup = signal));
  await withAbortOnSignal(async (signal) => {
    const repository = await openRepository(path, signal);
    const { record, authToken } = await prepareStandby(repository, flags, signal);
    if (delayMs === undefined && record.delayMs > 0 && record.state === 'following')
      console.error(`keeping the stored delay of ${formatDuration(record.delayMs)}`);
    const source = new StandbySource(repository, record.source);
    const options = { source, signal, delayMs, onApplied, notify: console.error };
    const promoted =
      record.state === 'promoted'
        ? record
        : await withClient({ ...flags, ...(authToken !== undefined && { authToken }) }, (client) =>
            new StandbyAgent({ ...options, client }).run(),
          );
    if (!promoted?.applied) return;
    log(
      `the cluster was promoted at ${describeState(promoted.applied)}, so this agent is no longer needed`,
    );
    while (flags.idleAfterPromotion === true && !signal.aborted)
      await sleep(processClock, dayMs, signal);
  });
  // After exit code 0, systemd would take the agent's work for done, and would not restart it.
  if (hangup !== undefined) endWithSignal(hangup);
}

/** Creates the standby and its first user unless they exist. It waits for nodes that are starting. */
function prepareStandby(
  repository: BackupRepository,
  flags: FollowFlags,
  signal: AbortSignal,
): Promise<{ readonly record: StandbyInfo; readonly authToken?: string | undefined }> {
  const layout = parseLayout(flags);
  const open = async (client: QuorateClient): Promise<StandbyInfo> => {
    const record = await openStandby(client, repository, layout);
    if (flags.resume === true && typeof record.limit === 'string')
      await client.updateStandby({ targetId: record.target?.id ?? 0, newLimit: '' });
    return record;
  };
  return retry(
    processClock,
    async () => {
      const record = await withClient(flags, open);
      // A restarted agent does not enable permissions, because the operator may have changed them.
      if (record.target) return { record };
      return {
        record,
        authToken: (await enablePermissions(flags, open, { isService: true }))?.token,
      };
    },
    (error) => {
      if (signal.aborted || !(error instanceof KvError && transientCodes.includes(error.code)))
        throw error;
      console.error(`waiting for the nodes: ${error.message}`);
      return startRetryMs;
    },
  );
}
