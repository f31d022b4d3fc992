/**
 * Duration of the warm-up before a measurement. With all cores busy, V8 keeps optimizing for about
 * ten seconds: at 64 x 1, the first 30,000 puts run at 6,000 a second, and from the third 30,000 on
 * at 10,000.
 */
export const warmUpSeconds = 10;

/**
 * Minimum CPU time that the nodes must also use during warm-up, because a busy machine gives them
 * less CPU per second.
 */
export const warmUpCpuSeconds = 8;
