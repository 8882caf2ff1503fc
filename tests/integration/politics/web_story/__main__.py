"""Play the stories whose seeds are on the command line, or the fixed story. Exit with 1 if one breaks a promise."""

import sys

from tests.integration.politics.web_story.lab import FIXED_STORY, play, random_story

stories = {f"seed {seed}": random_story(int(seed)) for seed in sys.argv[1:]} or {"fixed story": FIXED_STORY}
status = 0
for name, story in stories.items():
    broken = play(story)
    print(f"{name}: {'BROKEN' if broken else 'passed'}")
    for promise, how in broken:
        print(f"    {promise}: {how}")
        status = 1
sys.exit(status)
