import { expect } from 'chai';
import { Histogram, Registry } from 'prom-client';
import { FastHistogram } from '../../src/observe/buckets.js';

function scrapeText(metric: Histogram): Promise<string> {
  const registry = new Registry();
  registry.registerMetric(metric);
  return registry.metrics();
}

describe("the server's own fast implementation of a Prometheus histogram", () => {
  for (const label of [undefined, 'method'])
    it(`produces the same scrape output as a prom-client histogram with ${label ? 'a' : 'no'} label`, async () => {
      const [head, bounds] = [{ name: 'x', help: 'y' }, [0.5, 2]];
      const ours = new FastHistogram({ ...head, bounds, ...(label && { label }) });
      const theirs = new Histogram({
        ...head,
        buckets: bounds,
        labelNames: label ? [label] : [],
        registers: [],
      });
      for (const [n, value] of [0, 0.5, 0.75, 2, 9, 1].entries()) {
        expect(await scrapeText(ours)).to.equal(await scrapeText(theirs));
        ours.add(value, label && `m${n % 2}`);
        theirs.observe(label ? { [label]: `m${n % 2}` } : {}, value);
      }
    });
});
