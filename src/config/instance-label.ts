/** Label with the number of a node among the instances of its host (`quorate server --instances`). */
export const instanceLabel = 'host-instance';

/** Tells whether a node takes its options from instance 1 of its host. `labels`: as name=value. */
export function isFurtherInstance(labels: readonly string[]): boolean {
  return labels.some(
    (label) => label.startsWith(`${instanceLabel}=`) && label !== `${instanceLabel}=1`,
  );
}
