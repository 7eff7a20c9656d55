/* The type `Front`: what the lookups and the writes of one node share, and their clock. */
#include "front.h"
#include <dlfcn.h>
#include <time.h>

#define TRUSTED_MS 100 /* after so long, or if the clock goes back, Python looks whether it has jumped */

/* Whether `function` has its code in the same binary as the definition of its module. */
static bool is_own_code(PyObject *function)
{
    PyObject *module = PyCFunction_GET_SELF(function);
    Dl_info code, home;
    if (module == NULL || !PyModule_Check(module))
        return false;
    if (!dladdr(PyModule_GetDef(module), &home)) /* a static program, which can load no other code */
        return true;
    return dladdr((void *)PyCFunction_GET_FUNCTION(function), &code) && code.dli_fbase == home.dli_fbase;
}

/* Whether `time.time_ns` is CPython's. freezegun replaces it, and time-machine its code, perhaps before any lookup. */
static bool is_time_untouched(const Front *front)
{
    static PyCFunction judged;
    static bool is_original;
    PyObject *function = PyDict_GetItemWithError(front->objects[TIME_GLOBALS], front->objects[TIME_NAME]);
    if (function == NULL || !PyCFunction_CheckExact(function))
        return false;
    if (judged != PyCFunction_GET_FUNCTION(function)) {
        judged = PyCFunction_GET_FUNCTION(function);
        is_original = is_own_code(function);
    }
    return is_original;
}

bool front_now(Front *front, int64_t *now_ms)
{
    struct timespec time = {0};
    bool is_plain = front->has_system_clock && is_time_untouched(front) && timespec_get(&time, TIME_UTC) != 0;
    int64_t wall_ms = (int64_t)time.tv_sec * 1000 + time.tv_nsec / 1000000;
    uint64_t turn = LOCK_OF(front)->turns;
    if (is_plain && turn == front->seen_turn && (uint64_t)(wall_ms - front->seen_ms) < TRUSTED_MS) {
        *now_ms = wall_ms + front->offset_ms;
        return true;
    }
    long long told_ms, offset_ms;
    PyObject *told = PyObject_CallNoArgs(front->objects[LOOK]);
    bool is_told = told != NULL && PyArg_ParseTuple(told, "LLK", &told_ms, &offset_ms, &front->lease_ms);
    Py_XDECREF(told);
    if (is_told) {
        bool agrees = is_plain && (uint64_t)(told_ms - offset_ms - wall_ms) < TRUSTED_MS;
        front->seen_ms = agrees ? wall_ms : INT64_MAX;
        front->seen_turn = turn;
        front->offset_ms = offset_ms;
        *now_ms = told_ms;
    }
    return is_told;
}

static bool is_plain_part(PyObject *part)
{
    int overflow = 1;
    if (PyUnicode_CheckExact(part))
        return PyUnicode_IS_ASCII(part);
    if (PyLong_CheckExact(part))
        PyLong_AsLongLongAndOverflow(part, &overflow);
    return !overflow;
}

/* Whether `key` is certainly valid, and is stored as it is. */
bool is_plain_key(PyObject *key, long long longest)
{
    bool is_tuple = PyTuple_CheckExact(key), is_plain = is_tuple || PyBytes_CheckExact(key) || is_plain_part(key);
    for (Py_ssize_t i = 0; is_tuple && is_plain && i < PyTuple_GET_SIZE(key); i++)
        is_plain = is_plain_part(PyTuple_GET_ITEM(key, i));
    return is_plain && weight(key) <= longest;
}

static PyObject *front_new(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    static char *names[] = {"lock", "format", "same_process", "missing", "default_ttl", "version", "look", "open",
                            "as_key", "span_of", "begin", "make_room", "longest_key", "largest_value",
                            "default_span", "jitter", "tagged", "has_system_clock", "patience", NULL};
    PyObject *given[GIVEN], *time = PyImport_ImportModule("time");
    Front *front = time != NULL ? (Front *)type->tp_alloc(type, 0) : NULL;
    bool is_made = front != NULL && PyArg_ParseTupleAndKeywords(
        arguments, keywords, "O!O!O!OOO!OOOOOOLLLdbpi:Front", names, &LockType, &given[LOCK], &FormatType,
        &given[FORMAT], &PyMemoryView_Type, &given[SAME_PROCESS], &given[MISSING], &given[DEFAULT_TTL], &PyType_Type,
        &given[VERSION], &given[LOOK], &given[OPEN], &given[AS_KEY], &given[SPAN_OF], &given[BEGIN],
        &given[MAKE_ROOM], &front->longest_key, &front->largest_value, &front->default_span, &front->jitter,
        &front->tagged, &front->has_system_clock, &front->patience);
    for (int i = 0; is_made && i < GIVEN; i++)
        front->objects[i] = Py_NewRef(given[i]);
    if (is_made && !PyType_IsSubtype((PyTypeObject *)given[VERSION], &PyTuple_Type))
        is_made = PyErr_BadArgument();
    is_made = is_made && (front->objects[TIME_GLOBALS] = Py_XNewRef(PyModule_GetDict(time)))
              && (front->objects[TIME_NAME] = PyUnicode_InternFromString("time_ns"))
              && (front->objects[ASLEEP_NAME] = PyUnicode_InternFromString("asleep"));
    Py_XDECREF(time);
    if (is_made)
        front->until_sample = LLONG_MAX;
    else
        Py_CLEAR(front);
    return (PyObject *)front;
}

static int front_visit(Front *front, visitproc visit, void *arg)
{
    for (int i = 0; i < OBJECTS; i++)
        if (i != SAME_PROCESS) /* the collector would release the view, and finalizers may still look at it */
            Py_VISIT(front->objects[i]);
    return 0;
}

static void front_free(Front *front)
{
    PyObject_GC_UnTrack(front);
    if (front->batch != NULL)
        succeeded(front_end_batch(front, NULL));
    PyMem_Free(front->batch);
    for (int i = 0; i < OBJECTS; i++)
        Py_XDECREF(front->objects[i]);
    Py_TYPE(front)->tp_free(front);
}

static PyObject *use_table(Front *front, PyObject *arguments)
{
    PyObject *table;
    if (!PyArg_ParseTuple(arguments, "Op:use_table", &table, &front->is_follower))
        return NULL;
    front->seen_ms = INT64_MAX;
    front->terms_turn = UINT64_MAX;
    Py_XSETREF(front->objects[TABLE], PyObject_TypeCheck(table, &TableType) ? Py_NewRef(table) : NULL);
    Py_RETURN_NONE;
}

PyTypeObject FrontType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "crdtcache.native.Front",
    .tp_doc = "The plain lookups and writes of one node.",
    .tp_basicsize = sizeof(Front),
    .tp_flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC,
    .tp_new = front_new,
    .tp_traverse = (traverseproc)front_visit,
    .tp_dealloc = (destructor)front_free,
    .tp_members = (PyMemberDef[]){{"hits", T_ULONGLONG, offsetof(Front, hits), READONLY},
                                  {"misses", T_ULONGLONG, offsetof(Front, misses), READONLY},
                                  {"least_as_of", T_ULONGLONG, offsetof(Front, terms.least_as_of), READONLY},
                                  {"renews", T_BOOL, offsetof(Front, renews)},
                                  {"until_sample", T_LONGLONG, offsetof(Front, until_sample)}, {NULL}},
    .tp_methods = (PyMethodDef[]){{"use_table", METHOD(use_table), METH_VARARGS},
                                  {"put_loaded", METHOD(front_put_loaded), METH_VARARGS},
                                  {"allow", METHOD(front_allow), METH_VARARGS},
                                  {"batch", METHOD(front_batch), METH_NOARGS},
                                  {"end_batch", METHOD(front_end_batch), METH_NOARGS}, {NULL}},
};
