/** Implements the Admin RPCs that change the record of a standby cluster. */
import type { StandbyReply, UpdateStandbyRequest } from '../../../proto/messages.js';
import type { Topology } from '../../meta/topology/topology.js';
import type { MetadataCalls } from '../../router/admin/metadata-calls.js';
import { unavailableError } from '../../runtime/errors.js';
import type { AdminHandlers } from './admin-service.js';

export function createStandbyHandlers(
  view: { readonly topology: Topology },
  metadataCalls: Pick<MetadataCalls, 'submitJsonCommand'>,
): Pick<AdminHandlers, 'updateStandby' | 'promoteStandby'> {
  const submit = async (command: object): Promise<StandbyReply> => {
    const { version } = await metadataCalls.submitJsonCommand(JSON.stringify(command), false);
    // The caller learns the outcome from the record, so the record must include the command.
    if (view.topology.version < version)
      throw unavailableError('this node has not received the new standby record yet: try again');
    return { standby: view.topology.standby };
  };
  return {
    updateStandby: (request) => submit(buildUpdateCommand(request)),
    promoteStandby: ({ targetId, finished }) =>
      submit({ kind: 'promoteStandby', targetId, finished }),
  };
}

function buildUpdateCommand(request: UpdateStandbyRequest): object {
  const { targetId, completed, divergence, next, report } = request;
  return {
    kind: 'updateStandby',
    targetId,
    completed: completed ?? false,
    divergence: divergence ?? '',
    ...(next && {
      next: {
        point: next.point,
        basePoint: next.basePoint,
        backup: next.backup,
        takenMs: next.takenMs,
        hash: next.hash,
      },
    }),
    ...(report && {
      report: { intervalMs: report.intervalMs, delayMs: report.delayMs, failure: report.failure },
    }),
  };
}
