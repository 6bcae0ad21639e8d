// Checks a page's accessibility with axe.
import axe from 'axe-core';

/// The serious and critical findings on a page, in its light and its dark theme.
export async function accessibilityProblems(page) {
  if (!(await page.evaluate(() => 'axe' in window))) await page.evaluate(axe.source);
  return page.evaluate(async () => {
    const found = [];
    for (const theme of ['light', 'dark']) {
      document.documentElement.dataset.theme = theme;
      // A theme changes only colours.
      const rules = theme === 'dark' ? { runOnly: ['color-contrast', 'link-in-text-block'] } : {};
      const { violations } = await window.axe.run({ resultTypes: ['violations'], preload: false, ...rules });
      for (const { id, impact, nodes } of violations) {
        if (impact === 'serious' || impact === 'critical') found.push(`${location.pathname} (${theme}): ${id}: ${nodes[0].html}`);
      }
    }
    return found;
  });
}
