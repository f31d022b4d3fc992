/** The labels, the weight and the leader priority of a node. */

export const defaultWeight = 100;

export const defaultPriority = 50;
export const priorityMax = 100;

/** Returns true for a label of the form name=value, such as "zone=b". */
export function isLabel(text: string): boolean {
  return /^[a-z][a-z0-9-]{0,31}=[^=,]{1,64}$/.test(text);
}

/**
 * Adds `--zone` to the labels. It is an option of its own, because a platform that knows no zone
 * passes an empty variable, which would be an error within `--labels`.
 */
export function addZoneLabel(labels: readonly string[], zone: string | undefined): string[] {
  const isNeeded = zone !== undefined && !labels.some((label) => label.startsWith('zone='));
  return [...labels, ...(isNeeded ? [`zone=${zone}`] : [])];
}
