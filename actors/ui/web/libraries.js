// The vendored libraries as a module. Their own module builds need an import map, which is an inline script.

export const { h, render } = window.preact;
export const { useEffect, useErrorBoundary, useLayoutEffect, useMemo, useRef, useState } = window.preactHooks;
export const uPlot = window.uPlot;

/** Builds elements from a template. Interpolated values become text nodes or attribute values, never markup. */
export const html = window.htm.bind(h);
