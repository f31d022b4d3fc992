/** Computes the metrics of restore points and of a standby from this node's copy of the topology. */
import { buildBackupStatus } from '../api/services/backup-metadata.js';
import { isStandby } from '../meta/topology/standby.js';
import type { Topology } from '../meta/topology/topology.js';
import { measureStandby, type StandbySummary } from '../overview/standby.js';
import type { Clock } from '../runtime/clock.js';

interface GaugeSources {
  readonly view: { readonly topology: Topology };
  readonly clock: Pick<Clock, 'wallMs'>;
}

type GaugeName =
  | 'restore_point_age_seconds'
  | 'standby'
  | 'standby_applied_point'
  | 'standby_lag_seconds'
  | 'standby_delay_seconds';

export function createRecoveryGauges({
  view,
  clock,
}: GaugeSources): Record<GaugeName, () => number> {
  const readStandby = (): StandbySummary | undefined => {
    const { standby } = view.topology;
    return standby && isStandby({ standby }) ? measureStandby(standby, clock.wallMs()) : undefined;
  };
  return {
    restore_point_age_seconds: () =>
      (buildBackupStatus(view.topology, clock.wallMs()).backups?.points?.waitedMs ?? 0) / 1000,
    standby: () => Number(isStandby(view.topology)),
    standby_applied_point: () => readStandby()?.applied?.number ?? 0,
    standby_lag_seconds: () => (readStandby()?.lagMs ?? 0) / 1000,
    standby_delay_seconds: () => (readStandby()?.delayMs ?? 0) / 1000,
  };
}
