"""`lint-imports` allows some imports between the folders of the core. No cycle of modules may hide behind them."""

from graphlib import TopologicalSorter

import grimp


def test_no_module_of_the_core_imports_itself_through_others():
    graph = grimp.build_graph("crdtcache", cache_dir=None)
    modules = graph.find_descendants("crdtcache.core")
    imports = {module: graph.find_modules_directly_imported_by(module) & modules for module in modules}
    assert len([*TopologicalSorter(imports).static_order()]) == len(modules) > 80  # it raises for a cycle
