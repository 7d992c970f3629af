// Says what is wrong with how a page looks now, one line each: texts that nobody wrote, what sticks out, controls without a name or that lose taps, and texts that
// are hard to read.
(() => {
  const found = new Set(),
    visible = e => e.checkVisibility({ visibilityProperty: true, opacityProperty: true }) && e.getBoundingClientRect().width > 0,
    named = e => `${e.tagName.toLowerCase()}${e.id ? `#${e.id}` : ''}.${e.getAttribute('class') || ''} "${e.textContent.trim().slice(0, 40)}"`;
  for (const word of document.body.innerText.match(/\b(undefined|null|NaN|Infinity)\b|\[object/g) || []) found.add(`the page says ${word}`);

  const labels = [...document.querySelectorAll('[title], [aria-label]')].map(e => [e.title, e.ariaLabel]),
    displayed = [document.title, document.body.innerText, labels].join();
  for (const c of displayed.match(/(?![\t\n])[\p{Cc}\p{Bidi_Control}]/gu) || []) found.add(`unescaped control character 0x${c.charCodeAt().toString(16)}`);

  const room = document.documentElement.clientWidth, // a phone zooms out of a page that is too wide, so innerWidth grows
    wide = document.documentElement.scrollWidth - room;
  if (wide > 0) {
    const out = [...document.querySelectorAll('main *, #rail *')].filter(e => visible(e) && e.getBoundingClientRect().right > room + 1);
    found.add(`it is ${wide} px too wide: ${out.slice(-3).map(named)}`);
  }
  for (const e of document.querySelectorAll('a[href], button, input, select, textarea, [role=slider]')) {
    const name = e.getAttribute('aria-label') || e.textContent.trim() || e.labels?.[0]?.textContent || e.title;
    if (visible(e) && !name) found.add(`no name: ${named(e)}`);
  }
  for (const e of document.querySelectorAll('.strip .values'))
    if (e.getBoundingClientRect().bottom > e.closest('.strip').getBoundingClientRect().bottom + 1) found.add(`overlaps the next row: ${named(e)}`);

  // On a phone, a tap anywhere on a control must not hit another one, whose enlarged margin may reach that far.
  if (room <= 900) {
    const controls = 'a[href], button, input, select, summary',
      scrolled = scrollY;
    for (const e of (document.querySelector('dialog[open]') || document.querySelector('main')).querySelectorAll(controls)) {
      if (!visible(e)) continue;
      e.scrollIntoView({ block: 'center' });
      const box = e.getClientRects()[0];
      for (const share of [0.2, 0.5, 0.8]) {
        const hit = document.elementFromPoint(box.x + box.width / 2, box.y + box.height * share)?.closest(controls);
        if (hit && hit !== e && !hit.closest('#rail, .chosen')) found.add(`a tap on ${named(e)} hits ${named(hit)}`);
      }
    }
    scrollTo(0, scrolled);
  }

  // Contrast as WCAG 2 computes it. All our colours are opaque, or in front of one that is.
  const parse = color => color.match(/[\d.]+/g).map(Number),
    light = ([r, g, b]) => [r, g, b].map(v => ((v /= 255) <= 0.03928 ? v / 12.92 : ((v + 0.055) / 1.055) ** 2.4)).reduce((sum, v, i) => sum + v * [0.2126, 0.7152, 0.0722][i], 0);
  const behind = e => {
    for (let at = e; at; at = at.parentElement) {
      const c = parse(getComputedStyle(at).backgroundColor);
      if (c.length < 4 || c[3] === 1) return c;
    }
    return [255, 255, 255];
  };
  const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  while (texts.nextNode()) {
    const e = texts.currentNode.parentElement;
    if (!texts.currentNode.data.trim() || !visible(e) || e.closest('svg, :disabled, script, style')) continue;
    const [a, b] = [light(parse(getComputedStyle(e).color)), light(behind(e))].sort((x, y) => y - x),
      contrast = (a + 0.05) / (b + 0.05);
    if (contrast < 4.5) found.add(`contrast ${contrast.toFixed(1)}: ${named(e)}`);
  }
  return [...found];
})();
