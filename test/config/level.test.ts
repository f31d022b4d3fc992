import { expect } from 'chai';
import { features, hasFeature, supportedClusterLevel } from '../../src/config/level.js';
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
    const levels = Object.values(features).map(({ level }) => level);
    expect(Math.max(...levels)).to.be.at.most(supportedClusterLevel);
  });

  it('agrees with the format versions of the settings that control a feature', () => {
    expect(getSettingVersion('notifyKeyspaceEvents')).to.equal(
      features.keyspaceNotifications.level,
    );
    expect(getSettingVersion('spreadAfterMs')).to.equal(features.balancing.level);
  });
});
