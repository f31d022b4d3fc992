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
      const { name, takenMs, intervalMs, failure } = request as RecordBackupRequest;
      const command = { kind: 'recordBackup', name, takenMs, intervalMs, failure };
      await metadataCalls.submitJsonCommand(JSON.stringify(command), false);
      return {};
    },
  };
}

function buildConfigurationReply({ view, permissions }: MetadataCopies): GetConfigurationReply {
  const { settings, rightsVersion } = view.topology;
  const { version, roles, users, tokens } = permissions.current;
  if (view.topology.version === 0 || version < rightsVersion)
    throw unavailableError('this node is still fetching the settings and permissions: try again');
  return { document: JSON.stringify({ settings, roles, users, tokens }) };
}

/** Returns the field of a node's status that describes scheduled backups, if there are any. */
export function buildBackupStatus(
  { backups }: Topology,
  nowMs: number,
): { readonly backups?: BackupStatus } {
  if (backups === undefined) return {};
  const { sinceMs, ...report } = backups;
  return { backups: { ...report, waitedMs: Math.max(0, Math.floor(nowMs - sinceMs)) } };
}
