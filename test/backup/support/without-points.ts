/** The base class of fake clusters whose schedule has no restore points. It fails any call for them. */
import type { PointCluster } from '../../../src/backup/recording/take-point.js';

export class WithoutPoints implements PointCluster {
  get access(): never {
    throw new Error('restore points are off');
  }

  fetchConfiguration(): never {
    throw new Error('restore points are off');
  }
}
