// The globals of the libraries in src/quorate/console/static/vendor.
declare const Idiomorph: { morph(old: Element, fresh: Element, options: object): void };
declare const uPlot: new (options: object, points: number[][], parent: Element) => object;
