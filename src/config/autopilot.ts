/** The meaning of the autopilot's settings, which the server, the CLI and the dashboard share. */

/** The values of the setting `autopilot`, which stores the position in this list. */
export const autopilotModes = ['off', 'advise', 'on'] as const;

export type AutopilotMode = (typeof autopilotModes)[number];

/** A node is busy if its event loop averages more than this utilization. */
export const busyUtilization = 0.7;

/**
 * The two limits on disk usage, as fractions from 0 to 1. The gap between them keeps a replica that
 * has left a node from moving back.
 */
export interface DiskWatermarks {
  /** Only a repair or a drain may raise a disk's usage above this fraction. */
  readonly low: number;
  /** The autopilot moves replicas off a disk whose usage is above this fraction. */
  readonly high: number;
}

export function getDiskWatermarks(diskPercentMax: number): DiskWatermarks {
  const gap = diskPercentMax === 100 ? 0 : 10;
  return { low: (diskPercentMax - gap) / 100, high: diskPercentMax / 100 };
}
