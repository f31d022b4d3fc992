/** Builds Redis jobs for tests that have no connection. */
import { allPermissions } from '../../../src/auth/access.js';
import { defaultLimits } from '../../../src/config/limits.js';
import { buildJobRequest } from '../../../src/resp/execution/build-job.js';
import type { SlotJob } from '../../../src/resp/execution/slot-job.js';
import type { BuiltJobRequest } from '../../../src/resp/execution/job-sessions.js';
import { createTestContext } from './command-context.js';

/**
 * Builds a job that reaches only its declared keys. It stays in its slot even if it is heavy, because
 * most tests submit it directly to a shard, where nothing would restart it.
 */
export function buildTestJob(slotJob: SlotJob): BuiltJobRequest {
  const request = buildJobRequest(slotJob, defaultLimits, {
    // Each job has its own reply memory, because no store releases its reservation.
    host: createTestContext(),
    getPermissions: () => allPermissions,
  });
  return { ...request, job: { ...request.job, canRestartInRound: false } };
}
