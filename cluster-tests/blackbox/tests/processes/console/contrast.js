// The pairs of the console's colours that miss WCAG AA, light or dark: 4.5 to 1 for text, 3 to 1 for marks.
(() => {
  const probe = document.body.appendChild(document.createElement('i'));
  const luminance = (name, colorScheme) => {
    Object.assign(probe.style, { colorScheme, color: `var(--${name})` });
    const [red, green, blue] = getComputedStyle(probe).color.match(/\d+/g).map((part) => part / 255)
      .map((part) => (part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4));
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
  };
  const pairs = [
    ...['ink', 'soft', 'accent'].flatMap((text) => ['paper', 'well', 'load-0'].map((ground) => [text, ground, 4.5])),
    ...['a', 'b', 'c'].flatMap((zone) => [[`on-${zone}`, zone, 4.5], [zone, 'paper', 3], [zone, 'well', 3]]),
  ];
  return ['light', 'dark'].flatMap((scheme) => pairs.flatMap(([one, other, least]) => {
    const both = [one, other].map((name) => luminance(name, scheme) + 0.05);
    const ratio = Math.max(...both) / Math.min(...both);
    return ratio < least ? `${scheme}: ${one} on ${other} has ${ratio.toFixed(2)}` : [];
  }));
})()
