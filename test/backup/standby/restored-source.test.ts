/** Tests a standby whose source was restored, so that the sum of its change numbers exceeds 2^53. */
import { expect } from 'chai';
import { decodeDetails } from '../../../src/backup/standby/point-details.js';
import { PointSite } from '../retention/point-site.js';
import { readFailure, StandbySite } from './standby-site.js';

/** The model has only a few slots, so its floor is near the highest one. A float then has a step of 4. */
const floor = 7e15;

/** Its next write raises the sum by exactly 1, to a number that a float rounds back. */
function fillRestored(site: PointSite): PointSite {
  site.lastChange = floor + 1;
  return site
    .put('{a}1', 'old')
    .put('{b}1', 'old')
    .put('{c}1', 'old')
    .put('{c}1', 'old')
    .put('{c}1', 'old')
    .put('{c}1', 'old');
}

describe('a standby of a restored cluster', () => {
  it('D908: keeps the one write by which it is ahead of a location', async () => {
    const standby = new StandbySite();
    const { site, cluster } = standby;
    site.clock.wallOffsetMs = site.nowMs + 86_400_000;
    await fillRestored(site).backup();
    await standby.follow();
    await site.put('{c}1', 'new').point();
    await standby.follow();
    const stored = decodeDetails(await cluster.client.standbyDetails());
    expect(stored?.changes).to.equal(3n * BigInt(floor) + 13n);

    const former = new PointSite();
    former.nowMs = site.nowMs + 3_600_000;
    fillRestored(former);
    for (let n = 0; n < 3; n++) await former.point();
    await former.backup();
    const source = standby.openSource(former);
    expect(await standby.refuse({}, { source })).to.include('has later writes');
    const following = standby.follow({}, standby.createApplier({}, former));
    expect(await readFailure(following)).to.include('lacks writes that the standby has');
    await standby.promote({});
    await standby.expectPoint(2);
  });
});
