// @ts-check
// Workers that take no jobs because a store of their application, such as its database, accepts no writes
import { t } from './base.js';

/** @type {(stores: string[]) => string} */
export const storeNames = stores => stores.map(store => t(`w.store.name.${store}`)).join(t('w.store.or'));

/**
 * Names one of the workers that wait, and counts the others.
 * @param {{worker: string, workers: number, stores: string[]}} wait
 */
export const storeWait = ({ worker, workers, stores }) =>
  t(workers > 1 ? 'w.store.several' : 'w.store', { worker, n: workers - 1, store: storeNames(stores) });
