/**
 * Limits the size of the details in an UpdateStandby request. A node refuses a request that is too
 * large, which would stop the standby. So the client and the node both leave out what does not fit,
 * and the target is completed without it.
 */
import type { UpdateStandbyRequest } from '../../proto/messages.js';
import { MiB } from '../runtime/bytes.js';

export const standbyDetailsBytesMax = MiB;

/**
 * The limit of the details and the configuration together. They are measured as JSON strings,
 * because a node forwards them in that form, within the default size limit of a request.
 */
export const standbyPayloadBytesMax = 4 * MiB;

/** Returns the values that the request's `details` and `configuration` may have. */
export function fitStandbyDetails({ details, configuration }: UpdateStandbyRequest): {
  readonly details: string | undefined;
  readonly configuration: string | undefined;
} {
  const fits = (...texts: string[]): boolean =>
    Buffer.byteLength(JSON.stringify(texts)) <= standbyPayloadBytesMax;
  if (
    typeof details !== 'string' ||
    Buffer.byteLength(details) > standbyDetailsBytesMax ||
    !fits(details)
  )
    return { details: undefined, configuration: undefined };
  const isKept = typeof configuration === 'string' && fits(details, configuration);
  return { details, configuration: isKept ? configuration : undefined };
}
