/** Errors of operator commands. The CLI prints them without a stack trace and maps each one to an exit code. */

/** Reports an invalid argument or input. The CLI exits with code 2. */
export class UsageError extends Error {
  override readonly name = 'UsageError';
}

/** Reports an unhealthy cluster, a damaged backup or a partial result. The CLI exits with code 3. */
export class Unhealthy extends Error {
  override readonly name = 'Unhealthy';
}
