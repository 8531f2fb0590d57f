"""Recognizes Go servers."""

import re

from quorate.explore.init.draft import Draft, in_folder, quoted
from quorate.explore.init.libraries import libraries
from quorate.explore.init.project import Project


def recognize(project: Project) -> Draft | None:
    for manifest in project.files("go.mod"):
        root, text = manifest.parent, project.text(manifest)
        folders = [path.parent for path, _ in project.search(r"^func main\(\)", "*.go") if root in path.parents]
        if not folders:
            continue
        module = re.search(r"^module \S*?([^/\s]+)(/v\d+)?$", text, re.MULTILINE)
        likely = (root.name, module[1] if module else "", "server", "api", "web", "app")
        main = next((folder for folder in folders if folder == root or folder.name in likely), folders[0])
        build = f"go build -o $BUILD/server ./{quoted(main.relative_to(root))}".removesuffix("/.")
        web = in_folder(root, "PORT=$PORT $BUILD/server")
        draft = Draft("Go", web, libraries(project, [manifest]), build=in_folder(root, build))
        draft.note_others(folder for folder in folders if folder != main and "cmd" in folder.parts)
        return draft
    return None
