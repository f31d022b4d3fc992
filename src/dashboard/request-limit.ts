/** Limits the requests of one kind in progress, so that one kind cannot lock out another. */
import { ApiError } from './api-error.js';

/**
 * The concurrency limit for each of key reads, previews and confirmations. Unlike the other
 * replies, these cannot be served from a cache.
 */
export const unsharedRequestsMax = 8;

export class RequestLimit {
  private readonly limit: number;
  private running = 0;

  constructor(limit = unsharedRequestsMax) {
    this.limit = limit;
  }

  /** Starts the work, or throws the error `busy` without starting it. */
  run<T>(work: () => Promise<T>): Promise<T> {
    if (this.running >= this.limit) throw busyError(this.limit);
    const result = work();
    this.running++;
    return result.finally(() => this.running--);
  }
}

export function busyError(limit: number): ApiError {
  return new ApiError('busy', `${limit} requests are in progress, which is the limit: try again`);
}
