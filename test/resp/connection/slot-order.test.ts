import { expect } from 'chai';
import { PerSlotCommandOrder } from '../../../src/resp/connection/slot-order.js';
import { slot } from '../../../src/slots/slot.js';

describe('per-slot command ordering', () => {
  const [a, b, c] = [slot(1), slot(2), slot(3)];

  it('makes a command wait only for the previous command on each of its slots', async () => {
    const order = new PerSlotCommandOrder();
    const first = order.beginCommand([a, b]);
    expect(order.findPredecessors([a])).to.have.length(1);
    const second = order.beginCommand([b]);
    expect(order.findPredecessors([c])).to.have.length(0);
    const ended: number[] = [];
    for (const [n, end] of order.findPredecessors([a, b]).entries())
      void end.then(() => ended.push(n));
    order.endCommand(first);
    await new Promise(setImmediate);
    expect([ended, order.findPredecessors().length]).to.deep.equal([[0], 1]);
    order.endCommand(second);
    await new Promise(setImmediate);
    expect([ended, order.findPredecessors().length]).to.deep.equal([[0, 1], 0]);
  });
});
