import { expect } from 'chai';
import {
  ClusterFeatures,
  featureTable,
  hasFeature,
  supportedClusterLevel,
} from '../../src/config/level.js';
import { getSettingVersion } from '../../src/meta/topology/settings.js';

describe('the table of level gates', () => {
  it('enables a feature from its level on', () => {
    expect([4, 5, 6].map((level) => hasFeature(level, 'leases'))).to.deep.equal([
      false,
      true,
      true,
    ]);
  });

  it('has no feature above the level that this version supports', () => {
    const levels = Object.values(featureTable).map(({ level }) => level);
    expect(Math.max(...levels)).to.be.at.most(supportedClusterLevel);
  });

  it('agrees with the format versions of the settings that control a feature', () => {
    expect(getSettingVersion('notifyKeyspaceEvents')).to.equal(
      featureTable.keyspaceNotifications.level,
    );
    expect(getSettingVersion('spreadAfterMs')).to.equal(featureTable.balancing.level);
  });
});

describe('ClusterFeatures', () => {
  it('refuses a feature with its remedy until the level rises', () => {
    let level = 4;
    const features = new ClusterFeatures(() => level);
    expect(features.has('watch')).to.equal(false);
    expect(() => features.require('watch', 'a watch'))
      .to.throw(/a watch needs cluster level 5, and this cluster has level 4.*cluster upgrade/)
      .that.includes({ code: 'KV_UNIMPLEMENTED', outcome: 'notApplied' });
    level = 5;
    expect(features.has('watch')).to.equal(true);
    expect(features.check('watch', 'a watch')).to.equal(undefined);
  });
});
