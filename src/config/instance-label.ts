/** This node label holds the number of an instance on its host (`quorate server --instances`). */
export const instanceLabel = 'host-instance';

/**
 * Returns true for instances 2 and up, which inherit their options from instance 1. `labels` has
 * name=value strings.
 */
export function isSecondaryInstance(labels: readonly string[]): boolean {
  return labels.some(
    (label) => label.startsWith(`${instanceLabel}=`) && label !== `${instanceLabel}=1`,
  );
}
