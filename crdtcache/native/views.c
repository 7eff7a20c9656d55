/* Objects that show a part of a table: their common base, and the mappings from keys to entries. */
#include "parts.h"

enum { ALL_ENTRIES = GROUPS, FORMER_ENTRIES, PARTS }; /* a `View` shows one of these, or a `Group` */

/* Part(table, which). Keywords are for the `__init__` of a subclass. */
static PyObject *part_new(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    PyObject *table;
    int which = ALL_ENTRIES;
    if (!PyArg_ParseTuple(arguments, "O!|i", &TableType, &table, &which))
        return NULL;
    if (which <= HIDDEN || which >= PARTS)
        return PyErr_Format(PyExc_ValueError, "a table has no part %d", which);
    Part *part = (Part *)type->tp_alloc(type, 0);
    if (part != NULL) {
        part->table = (Table *)Py_NewRef(table);
        part->part = which;
    }
    return (PyObject *)part;
}

/* It has no `tp_clear`, so `table` is never NULL. A cycle is broken at the attributes of the table. */
static int part_traverse(PyObject *self, visitproc visit, void *arg)
{
    Py_VISIT(TABLE_OF(self));
    return 0;
}

static void part_dealloc(PyObject *self)
{
    PyObject_GC_UnTrack(self);
    Py_XDECREF(TABLE_OF(self));
    Py_TYPE(self)->tp_free(self);
}

PyTypeObject PartType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "crdtcache.native.Part",
    .tp_basicsize = sizeof(Part),
    .tp_flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE | Py_TPFLAGS_HAVE_GC,
    .tp_new = part_new,
    .tp_traverse = part_traverse,
    .tp_dealloc = part_dealloc,
};

static bool is_in_view(const Part *view, const Record *record)
{
    if (view->part == FORMER_ENTRIES)
        return record_former(record) != NULL;
    return view->part == ALL_ENTRIES || (view->part == record->group && record_is_visible(view->table, record));
}

static int view_find(PyObject *self, PyObject *key, Record **found)
{
    int status = table_find(TABLE_OF(self), key, found);
    if (*found != NULL && !is_in_view((Part *)self, *found))
        *found = NULL;
    return status;
}

static PyObject *view_entry(PyObject *self, const Record *record)
{
    return ((Part *)self)->part == ALL_ENTRIES ? record_entry(record) : record_visible(record);
}

/* In the young group, this counts as a use. */
static PyObject *view_subscript(PyObject *self, PyObject *key)
{
    Record *record;
    if (view_find(self, key, &record) < 0)
        return NULL;
    if (record == NULL)
        return raise_key_error(key);
    if (((Part *)self)->part == YOUNG)
        table_use(TABLE_OF(self), record);
    return view_entry(self, record);
}

static PyObject *view_get(PyObject *self, PyObject *const *arguments, Py_ssize_t count)
{
    Record *record;
    if (!has_arguments("get", count, 1, 2) || view_find(self, arguments[0], &record) < 0)
        return NULL;
    return record != NULL ? view_entry(self, record) : Py_NewRef(count == 2 ? arguments[1] : Py_None);
}

static int view_contains(PyObject *self, PyObject *key)
{
    Record *record;
    return view_find(self, key, &record) < 0 ? -1 : record != NULL;
}

static Py_ssize_t view_length(PyObject *self)
{
    const Table *table = TABLE_OF(self);
    int part = ((Part *)self)->part;
    return part == ALL_ENTRIES ? table->count : part == FORMER_ENTRIES ? table->former_count : table->group_size[part];
}

static int append_former_keys(Table *table, PyObject *keys)
{
    for (Number number = 1; PyList_GET_SIZE(keys) < table->former_count; number++) {
        Record *record = record_at(table, number);
        if (record_former(record) != NULL && PyList_Append(keys, record->key) < 0)
            return -1;
    }
    return 0;
}

/* It goes over a copy of the keys, so the table may change meanwhile. */
static PyObject *view_iterate(PyObject *self)
{
    Table *table = TABLE_OF(self);
    int part = ((Part *)self)->part;
    PyObject *keys = PyList_New(0);
    if (keys == NULL)
        return NULL;
    int status = part == FORMER_ENTRIES ? append_former_keys(table, keys)
                 : part == ALL_ENTRIES  ? keys_append(table, keys, table->arrivals, BY_ARRIVAL, false, PY_SSIZE_T_MAX)
                                        : keys_append(table, keys, table->groups[part], BY_USE, false, PY_SSIZE_T_MAX);
    PyObject *iterator = status == 0 ? PyObject_GetIter(keys) : NULL;
    Py_DECREF(keys);
    return iterator;
}

PyTypeObject ViewType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "crdtcache.native.View",
    .tp_doc = "Some entries of a table, by key.",
    .tp_base = &PartType,
    .tp_flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE,
    .tp_as_mapping = &(PyMappingMethods){.mp_length = view_length, .mp_subscript = view_subscript},
    .tp_as_sequence = &(PySequenceMethods){.sq_contains = view_contains},
    .tp_iter = view_iterate,
    .tp_methods = (PyMethodDef[]){{"get", METHOD(view_get), METH_FASTCALL}, {NULL}},
};
