import { expect } from 'chai';
import {
  ClusterFeatures,
  featureTable,
  hasFeature,
  supportedClusterLevel,
} from '../../src/config/level.js';

describe('the table of level gates', () => {
  it('enables a feature from its level on', () => {
    expect([8, 9, 10].map((level) => hasFeature(level, 'closure'))).to.deep.equal([
      false,
      true,
      true,
    ]);
  });

  it('has no feature above the level that this version supports', () => {
    const levels = Object.values(featureTable).map(({ level }) => level);
    expect(Math.max(...levels)).to.be.at.most(supportedClusterLevel);
  });
});

describe('ClusterFeatures', () => {
  it('refuses a feature with its remedy until the level rises', () => {
    let level = 8;
    const features = new ClusterFeatures(() => level);
    expect(features.has('closure')).to.equal(false);
    expect(() => features.require('closure', 'a closure'))
      .to.throw(/a closure needs cluster level 9, and this cluster has level 8.*cluster upgrade/)
      .that.includes({ code: 'KV_UNIMPLEMENTED', outcome: 'notApplied' });
    level = 9;
    expect(features.has('closure')).to.equal(true);
    expect(features.check('closure', 'a closure')).to.equal(undefined);
  });
});
