/** The meaning of the autopilot's settings, which the server, the CLI and the dashboard share. */

/** The values of the setting `autopilot`, which stores the position in this list. */
export const autopilotModes = ['off', 'advise', 'on'] as const;

export type AutopilotMode = (typeof autopilotModes)[number];

/**
 * The two limits on the used share of a disk, each from 0 to 1. The gap between them keeps a replica
 * that has left a node from returning.
 */
export interface DiskWatermarks {
  /** Only a repair or a drain may fill a disk beyond this share. */
  readonly low: number;
  /** Replicas leave a disk that is filled beyond this share. */
  readonly high: number;
}

export function getDiskWatermarks(diskPercentMax: number): DiskWatermarks {
  const gap = diskPercentMax === 100 ? 0 : 10;
  return { low: (diskPercentMax - gap) / 100, high: diskPercentMax / 100 };
}
