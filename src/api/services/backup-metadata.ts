/** Implements the RPCs of the Backup service that concern the metadata group and not a shard. */
import type {
  BackupStatus,
  GetConfigurationReply,
  RecordBackupRequest,
} from '../../../proto/messages.js';
import type { Permissions } from '../../auth/permissions.js';
import type { Topology } from '../../meta/topology/topology.js';
import type { MetadataCalls } from '../../router/admin/metadata-calls.js';
import { unavailableError } from '../../runtime/errors.js';
import type { AdminMethods } from '../grpc/method-table.js';

interface MetadataCopies {
  readonly view: { readonly topology: Topology };
  readonly permissions: { readonly current: Permissions };
}

export function createBackupMetadataMethods(
  copies: MetadataCopies,
  metadataCalls: Pick<MetadataCalls, 'submitJsonCommand'>,
): AdminMethods {
  return {
    GetConfiguration: async () => Promise.resolve(buildConfigurationReply(copies)),
    RecordBackup: async (request) => {
      const command = buildReportCommand(request as RecordBackupRequest);
      await metadataCalls.submitJsonCommand(JSON.stringify(command), false);
      return {};
    },
  };
}

function buildReportCommand(request: RecordBackupRequest): object {
  const { name, takenMs, intervalMs, failure } = request;
  const command = { kind: 'recordBackup', name, takenMs, intervalMs, failure };
  if ((request.pointIntervalMs ?? 0) === 0) return command;
  return {
    ...command,
    pointIntervalMs: request.pointIntervalMs,
    pointNumber: request.pointNumber ?? 0,
    pointTakenMs: request.pointTakenMs ?? 0,
    pointFailure: request.pointFailure ?? '',
  };
}

function buildConfigurationReply({ view, permissions }: MetadataCopies): GetConfigurationReply {
  const { settings, rightsVersion } = view.topology;
  const { version, roles, users, tokens } = permissions.current;
  if (view.topology.version === 0 || version < rightsVersion)
    throw unavailableError('this node is still fetching the settings and permissions: try again');
  const document = JSON.stringify({ settings, roles, users, tokens });
  return { document, mapVersion: view.topology.version };
}

/** Returns the field of a node's status that describes scheduled backups, if there are any. */
export function buildBackupStatus(
  { backups }: Topology,
  nowMs: number,
): { readonly backups?: BackupStatus } {
  if (backups === undefined) return {};
  const measureWait = (sinceMs = nowMs): number => Math.max(0, Math.floor(nowMs - sinceMs));
  const { name, takenMs, intervalMs, failure, pointIntervalMs } = backups;
  const status = { name, takenMs, intervalMs, failure, waitedMs: measureWait(backups.sinceMs) };
  if (pointIntervalMs === undefined) return { backups: status };
  const points = {
    intervalMs: pointIntervalMs,
    number: backups.pointNumber ?? 0,
    takenMs: backups.pointTakenMs ?? 0,
    failure: backups.pointFailure ?? '',
    waitedMs: measureWait(backups.pointSinceMs),
  };
  return { backups: { ...status, points } };
}
